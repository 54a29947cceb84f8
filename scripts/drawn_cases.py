"""Draws the cases of `command-costs --seed` from command-costs.templates, whose first lines describe the syntax."""

import base64
import hashlib
import itertools
import json
import random
import re
import shlex
import string
import struct
import uuid
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

Command = list[str | bytes]

TEMPLATES = Path(__file__).with_name("command-costs.templates")
_SECTIONS = re.split(r"^--- (\w+)\n", TEMPLATES.with_suffix(".lua").read_text(), flags=re.MULTILINE)
SCRIPTS = dict(zip(_SECTIONS[1::2], _SECTIONS[2::2], strict=True))
# A form is expanded several times, so that a batch does not use the same member again and again.
VARIANTS = 8
# These limits keep the preparation of a case short.
DATA_BYTES, DATASET_ELEMENTS = 2_000_000, 30_000


def log_uniform(dice: random.Random, low: int, high: int) -> int:
    """Returns a number from `low` to `high`. Every order of magnitude is equally likely."""
    return int(low * ((high + 1) / low) ** dice.random())


def msgpack(fields: dict[str, str | int]) -> bytes:
    def pack(item: str | int) -> bytes:
        return struct.pack(">Bq", 0xD3, item) if isinstance(item, int) else struct.pack(">BI", 0xDB, len(item)) + item.encode()

    return struct.pack(">BH", 0xDE, len(fields)) + b"".join(pack(name) + pack(value) for name, value in fields.items())


class Data:
    """The sizes, members and values of one case. `scale` multiplies the number of elements and changes nothing else."""

    def __init__(self, seed: str, sizes: str, scale: int) -> None:
        self.dice = dice = random.Random(seed)
        size = log_uniform(dice, *map(int, sizes.split("..")))
        self.counts = {
            "n": size * scale,
            "b": log_uniform(dice, 1, min(size, 100)),
            "k": max(1, DATASET_ELEMENTS // size),
            "waiters": log_uniform(dice, 1, 300),
            "dbs": log_uniform(dice, 1, 16),
        }
        name_length, step = log_uniform(dice, 4, 100), log_uniform(dice, 1, 10**6)
        self.value_length = log_uniform(dice, 1, min(4096, DATA_BYTES // size))
        self.words = ["".join(dice.choices(string.ascii_lowercase, k=dice.randint(3, 10))) for _ in range(200)]
        self.prose, self.noise = " ".join(dice.choices(self.words, k=3000)), base64.b32encode(dice.randbytes(10_000)).decode()
        members: dict[str, Callable[[int], str]] = {
            "counter": str,
            "id": lambda i: str(step * (1000 + i) + dice.randrange(step)),
            "short": lambda i: f"f{i}",
            "prefixed": lambda i: f"app:user:{i * step}",
            "uuid": lambda _: str(uuid.UUID(int=dice.getrandbits(128))),
            f"random{name_length}": lambda i: self.cut(self.noise, name_length) + str(i),
        }
        values: dict[str, Callable[[int], str]] = {
            "integer": lambda _: str(dice.randrange(step * 100)),
            f"prose{self.value_length}": lambda _: self.cut(self.prose, self.value_length),
            f"random{self.value_length}": lambda _: self.cut(self.noise, self.value_length),
        }
        scores: dict[str, Callable[[int], str]] = {
            "integer": lambda _: str(dice.randrange(step * 10)),
            "fraction": lambda _: repr(dice.uniform(0, step)),
            "time": lambda i: str(1_800_000_000_000 + i * step),
        }
        member, value, score = (dice.choice(list(styles)) for styles in (members, values, scores))
        self.styles = {"m": member, "v": value, "s": score}
        self.known: dict[tuple[str, int], str] = {}
        self.makers: dict[str, Callable[[int], object]] = {
            "m": members[member],
            "v": values[value],
            "s": scores[score],
            "x": lambda i: self.field("m", self.counts["n"] + i),
            "i": lambda i: i,
            "j": lambda i: i + 1,
            "even": lambda i: 2 * i,
            "sparse": lambda i: i * min(step, 1000),
            "db": lambda i: i % self.counts["dbs"],
            "w": lambda _: dice.choice(self.words),
            "f": lambda _: f"{dice.random():.5f}",
            "lon": lambda _: f"{dice.uniform(10, 12):.6f}",
            "lat": lambda _: f"{dice.uniform(48, 50):.6f}",
            "ttl": lambda _: log_uniform(dice, 600, 10**7),
            "soon": lambda _: dice.randint(100, 300),
            "newline": lambda _: "\n",
            "json": lambda i: json.dumps(self.record(i)),
        }

    def cut(self, text: str, length: int) -> str:
        start = self.dice.randrange(8192)
        return text[start : start + self.dice.randint((length + 1) // 2, length)]

    def record(self, index: int) -> dict[str, str | int]:
        return {"id": index, "name": self.field("m", index), "tag": self.field("w", index), "body": self.field("v", index)}

    def field(self, name: str, index: int) -> str:
        """Returns the text of a placeholder, which is the same wherever the index is the same."""
        if (name, index) not in self.known:
            self.known[name, index] = str(self.counts[name] if name in self.counts else self.makers[name](index))
        return self.known[name, index]

    def word(self, token: str, index: int) -> str | bytes:
        if "@" not in token or token == "@dump":
            return token
        if token == "@msgpack":
            return msgpack(self.record(index))
        if token == "@bytes":
            return self.dice.randbytes(self.counts["n"])
        if token.startswith("@sha:"):
            return hashlib.sha1(SCRIPTS[token[5:]].encode()).hexdigest()
        return re.sub(r"@(@|[a-z]+)", lambda match: "@" if match[1] == "@" else self.field(match[1], index), token)

    def expand(self, tokens: Sequence[str], index: int, batch: Sequence[int]) -> Iterator[str | bytes | None]:
        """Yields the words of the commands, and None after each command."""
        depth, start = 0, 0
        for position, token in enumerate(tokens):
            if token[:1] == "[" and (token[1:] in self.counts or token[1:].isdigit()):
                depth, start = depth + 1, start if depth else position
            elif token == "]":
                depth -= 1
                count = tokens[start][1:]
                if not depth:
                    for inner in batch if count == "b" else range(self.counts.get(count) or int(count)):
                        yield from self.expand(tokens[start + 1 : position], inner, batch)
            elif not depth:
                yield None if token == ";" else self.word(token, index)

    def commands(self, line: str, index: int | None = None) -> list[Command]:
        batch = self.dice.sample(range(self.counts["n"]), self.counts["b"])
        commands: list[Command] = [[]]
        for word in self.expand(shlex.split(line), batch[0] if index is None else index, batch):
            if word is None:
                commands.append([])
            else:
                commands[-1].append(word)
        return [command for command in commands if command]

    def describe(self, text: str) -> str:
        """Returns the drawn sizes and styles that the template `text` uses."""
        drawn = {**self.counts, **self.styles}
        used = set(re.findall(r"[@\[]([a-z]+)", re.sub(r"@json|@msgpack", "@m @v", text).replace("@bytes", "@n")))
        return " ".join(f"{name}={value}" for name, value in drawn.items() if name in used)


@dataclass
class Case:
    description: str
    data: list[Command]
    waiters: list[list[Command]]
    variants: list[list[Command]]


@dataclass
class Template:
    name: str
    options: dict[str, str]
    data: str
    waiter: str
    form: str

    def draw(self, seed: int, scale: int = 1) -> Case:
        """Returns a case that depends only on the seed and on this template."""
        source = Data(f"{seed} {self.name}", self.options["n"], scale)
        dice = source.dice
        session = [f"SELECT {dice.randint(1, 15)}"] if self.options["setting"] == "plain" and dice.random() < 0.25 else []
        session += ["HELLO 3"] if dice.random() < 0.25 else []
        choices: list[str] = []

        def choose(match: re.Match[str]) -> str:
            choices.append(dice.choice(match[1].split("|")))
            return choices[-1]

        data, waiter = (re.sub(r"\{\{(.*?)\}\}", choose, text) for text in (self.data, self.waiter))
        context = [source.describe(f"{data} {self.form} {waiter and '@waiters'}"), *session, *choices]
        form = re.sub(r"\{\{(.*?)\}\}", choose, self.form)
        scripts: list[Command] = [["SCRIPT", "LOAD", SCRIPTS[name]] for name in re.findall(r"@sha:(\w+)", f"{data} {form}")]
        waiters = range(source.counts["waiters"] if waiter else 0)
        return Case(
            f"{self.name} ({', '.join(filter(None, context))}) {' '.join(form.split())}",
            scripts + source.commands(" ; ".join([*session, data])),
            [source.commands(" ; ".join([*session, waiter]), number) for number in waiters],
            [source.commands(form) for _ in range(1 if "[n" in form or "@bytes" in form else VARIANTS)],
        )


def templates() -> Iterator[Template]:
    """Yields each template as often as it is drawn, under a name of its own."""
    family, data, waiter, numbers = "", "", "", itertools.count(1)
    options: dict[str, str] = {}
    for line in TEMPLATES.read_text().splitlines():
        if line.startswith("= "):
            family, *settings = line[2:].split()
            options = {"n": "1..10000", "setting": "plain", "draws": "3"} | dict(word.split("=") for word in settings)
            data, waiter, numbers = "", "", itertools.count(1)
        elif line.startswith("+ "):
            data += f"{line[2:]} ; "
        elif line.startswith("& "):
            waiter = line[2:]
        elif line and not line.startswith("#"):
            for _ in range(int(options["draws"])):
                yield Template(f"{family}/{next(numbers)}", options, data, waiter, line)
