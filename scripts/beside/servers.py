"""Servers of any make, on free ports of loopback, and a client for them.

What the scripts in the folder above share. Python 3 standard library only.
"""
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time

PATIENCE = 40
# A start may have a data set to load.
START = 120


def encode(commands):
    parts = []
    for command in commands:
        words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
        parts.append(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in words))
    return b"".join(parts)


class Client:
    """An error is told as bytes that begin with '-'."""

    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=START)
        self.stream = self.socket.makefile("rb")

    def send(self, commands):
        self.socket.sendall(encode(commands))
        return [self.reply() for _ in commands]

    def ask(self, *command):
        return self.send([command])[0]

    def reply(self):
        line = self.stream.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("closed")
        kind, rest = line[:1], line[1:-2]
        if kind == b"-":
            return self.refused(line[:-2])
        if kind in b"+,#(":
            return rest
        if kind == b"_":
            return None
        if kind == b":":
            return int(rest)
        if kind in b"$=":
            return None if rest == b"-1" else self.stream.read(int(rest) + 2)[:-2]
        return None if rest == b"-1" else [self.reply() for _ in range(int(rest) * (2 if kind == b"%" else 1))]

    def refused(self, error):
        return error

    def close(self):
        self.stream.close()
        self.socket.close()


class Make:
    """Whose server a program is, and what follows from that."""

    def __init__(self, path):
        """`path`: the program, or the folder where it lies."""
        places = [os.path.join(path, folder, name) for folder in ("", "bin") for name in ("redis-server", "valkey-server")]
        self.binary = os.path.abspath(next(filter(os.path.isfile, places), path))
        if not os.access(self.binary, os.X_OK):
            sys.exit(f"there is no {self.binary}")
        told = subprocess.run([self.binary, "--version"], stdout=subprocess.PIPE, text=True, check=True).stdout
        self.version = tuple(int(number) for number in re.search(r"v=(\d+)\.(\d+)", told).groups())
        self.valkey, self.ours = told.startswith("Valkey"), "redstart" in told
        self.like_7_0 = self.ours or self.version == (7, 0)
        self.options = [] if self.version < (7, 0) else ["--enable-debug-command", "yes"]
        self.field_deadlines = self.version >= ((9, 0) if self.valkey else (7, 4))

    def reads_ours(self, field_deadlines):
        """Whether it loads a file of ours; hashes whose fields have deadlines look there as in Redis 7.4."""
        return self.ours or self.version >= (7, 0) and not (field_deadlines and self.valkey)


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def launch(binary, port, folder, *options):
    """The process of a server that has answered, and a client; the folder has its log."""
    with open(os.path.join(folder, "log"), "ab") as log:
        process = subprocess.Popen(
            [binary, "--port", str(port), "--dir", folder, "--bind", "127.0.0.1", *Make(binary).options, *options],
            stdout=log, stderr=log, cwd=folder)
    end = time.time() + START
    while True:
        try:
            client = Client(port)
            if client.ask("PING") == b"PONG":
                return process, client
            client.close()
        except OSError:
            pass
        if time.time() > end or process.poll() is not None:
            sys.exit(f"{binary} does not get ready: see {folder}/log")
        time.sleep(0.05)


class Node:
    """A server in a folder of its own; its port stays through restarts."""

    free_port = staticmethod(free_port)

    def __init__(self, binary, letter, diskless):
        self.binary, self.letter = binary, letter
        self.folder = tempfile.mkdtemp(prefix="repl-exchange-")
        self.port = self.free_port()
        self.options = ["--repl-diskless-sync", "yes" if diskless else "no", "--repl-diskless-load",
                        "swapdb" if diskless else "disabled"]
        self.full = self.partial = self.refused = 0
        self.process = None
        self.start()

    def start(self, *more):
        self.process, self.client = launch(
            self.binary, self.port, self.folder, "--save", "3600 100000000", "--repl-diskless-sync-delay", "0",
            "--repl-ping-replica-period", "10", "--repl-timeout", "6", *self.options, *more)

    def info(self, field):
        found = re.search(rb"^%s:(.*?)\r?$" % field.encode(), self.client.ask("INFO", "everything"), re.M)
        return found.group(1).decode() if found else ""

    def follow(self, master):
        reply = self.client.ask("REPLICAOF", "127.0.0.1", master.port) if master else \
            self.client.ask("REPLICAOF", "NO", "ONE")
        if not reply.startswith(b"OK"):
            sys.exit(f"REPLICAOF: {reply}")

    def count(self):
        """Adds up what it has served; a restart begins at 0."""
        self.full += int(self.info("sync_full"))
        self.partial += int(self.info("sync_partial_ok"))
        self.refused += int(self.info("sync_partial_err"))
        self.client.ask("CONFIG", "RESETSTAT")

    def restart(self, master):
        """In order, so that the snapshot says how far the stream was applied."""
        self.count()
        try:
            self.client.ask("SHUTDOWN")
        except OSError:
            pass
        self.process.wait(timeout=PATIENCE)
        self.start("--replicaof", f"127.0.0.1 {master.port}")

    def end(self):
        self.process.kill()
        self.process.wait()
        self.client.close()
        shutil.rmtree(self.folder)


def wait_for(what, condition):
    end = time.time() + PATIENCE
    while not condition():
        if time.time() > end:
            sys.exit(f"waited in vain: {what}")
        time.sleep(0.02)
