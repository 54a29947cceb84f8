"""The documents of the search index, and queries with the answers that follow from the documents."""

import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from .resp import Reply
from .values import strings

INDEX = "goods"
SCHEMA = "title TEXT city TAG price NUMERIC SORTABLE position VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
WORDS = ("lamp", "desk", "手机", "电脑")
CITIES = ("oslo", "北京", "上海")
DOCUMENTS = 36


def _vector(price: int) -> str:
    """Returns a FLOAT32 that grows with the price. Its bytes are ASCII, because the client sends text."""
    return f"\0\0{chr(price)}A"


@dataclass(frozen=True)
class Document:
    title: str
    city: str
    # Unique and below 128, so that sorted answers have one correct order.
    price: int

    def fields(self) -> list[str]:
        return ["title", self.title, "city", self.city, "price", str(self.price), "position", _vector(self.price)]


@dataclass(frozen=True)
class Query:
    command: list[str]
    expected: list[str]
    normalize: Callable[[Reply], list[str]] = strings

    def difference(self, reply: Reply) -> str | None:
        found = self.normalize(reply)
        return None if found == self.expected else f"{self.command[:3]} gave {found} instead of {self.expected}"


def all_keys(prefixes: Sequence[str]) -> list[str]:
    return [f"{prefixes[number % len(prefixes)]}item{number}" for number in range(DOCUMENTS)]


def draw_documents(rng: random.Random, keys: Sequence[str]) -> dict[str, Document]:
    """Returns new documents for most of the keys."""
    chosen = rng.sample(keys, len(keys) - 5)
    return {
        key: Document(" ".join(rng.sample(WORDS, 2)), rng.choice(CITIES), price)
        for key, price in zip(chosen, rng.sample(range(128), len(chosen)), strict=True)
    }


def _command(name: str, query: str, options: str, *more: str) -> list[str]:
    # A query that times out on a busy or paused machine may return a partial answer.
    return [name, INDEX, query, *options.split(), *more, "TIMEOUT", "0", "DIALECT", "2"]


def list_keys() -> list[str]:
    """Returns the command that lists all indexed keys."""
    return _command("FT.SEARCH", "*", "NOCONTENT LIMIT 0 10000")


def expensive_report() -> list[str]:
    """Returns an aggregation that takes the masters long even for a few documents, because it builds long strings."""
    steps = " ".join(f"APPLY upper(format('%s%s',@t{step},@t{step})) AS t{step + 1}" for step in range(10))
    return _command("FT.AGGREGATE", "@price:[0 128]", f"LOAD 3 @title AS t0 {steps} GROUPBY 0 REDUCE COUNT 0")


def queries(documents: Mapping[str, Document]) -> list[Query]:
    by_price = sorted(documents, key=lambda key: documents[key].price)

    def search(query: str, matches: Callable[[Document], bool]) -> Query:
        keys = [key for key in by_price if matches(documents[key])]
        rows = [text for key in keys[:12] for text in (key, "title", documents[key].title)]
        return Query(_command("FT.SEARCH", query, "RETURN 1 title SORTBY price LIMIT 0 12"), [str(len(keys)), *rows])

    groups = []
    for city in sorted({document.city for document in documents.values()}):
        prices = [document.price for document in documents.values() if document.city == city]
        groups += ["city", city, "count", str(len(prices)), "sum", str(sum(prices))]
    grouping = "GROUPBY 1 @city REDUCE COUNT 0 AS count REDUCE SUM 1 @price AS sum SORTBY 2 @city ASC"
    nearest = "*=>[KNN 5 @position $origin AS distance]"
    return [
        search("手机", lambda document: "手机" in document.title),
        search("lamp -@city:{北京}", lambda document: "lamp" in document.title and document.city != "北京"),
        search("@price:[20 100]", lambda document: 20 <= document.price <= 100),
        # The first element of an aggregation's reply is unspecified.
        Query(_command("FT.AGGREGATE", "@price:[0 128]", grouping), groups, lambda reply: strings(reply)[1:]),
        Query(
            _command("FT.SEARCH", nearest, "NOCONTENT SORTBY distance PARAMS 2 origin", _vector(0)),
            ["5", *by_price[:5]],
        ),
    ]
