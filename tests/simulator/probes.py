"""Prints what system calls answer. Linux and the simulator must give the same output: probes.py DIRECTORY."""

import errno
import fcntl
import os
import select
import signal
import socket
import sys
import threading
from collections.abc import Callable
from pathlib import Path


def show(name: str, call: Callable[[], object]) -> None:
    try:
        print(name, call())
    except OSError as error:
        print(name, errno.errorcode.get(error.errno or 0, type(error).__name__))


def names() -> None:
    os.makedirs("d/e")
    Path("a").write_text("first")
    Path("b").write_text("second")
    show("exclusive", lambda: os.open("a", os.O_CREAT | os.O_EXCL))
    show("missing parent", lambda: os.open("x/y", os.O_CREAT))
    show("file as parent", lambda: os.stat("a/y"))
    show("write to directory", lambda: os.open("d", os.O_WRONLY))
    show("file as directory", lambda: os.open("a", os.O_DIRECTORY))
    show("rmdir of full directory", lambda: os.rmdir("d"))
    show("unlink of directory", lambda: os.unlink("d"))
    show("file over directory", lambda: os.rename("a", "d/e"))
    show("directory over file", lambda: os.rename("d/e", "a"))
    show("link over file", lambda: os.link("a", "b"))
    show("link", lambda: (os.link("a", "c"), os.stat("a").st_nlink, os.path.samefile("a", "d/../c")))
    show("rename between links", lambda: (os.rename("a", "c"), sorted(os.listdir())))
    replaced = os.open("b", os.O_RDONLY)
    show("replace", lambda: (os.rename("c", "b"), os.read(replaced, 9), os.fstat(replaced).st_nlink))
    os.chdir("d/e")
    os.rename("../e", "../f")
    show("renamed working directory", lambda: Path.cwd().name)
    os.rmdir("../f")
    show("removed working directory", os.getcwd)
    show("create in it", lambda: os.open("g", os.O_CREAT))


def contents() -> None:
    file = os.open("contents", os.O_CREAT | os.O_RDWR, 0o640)
    appending = os.open("contents", os.O_WRONLY | os.O_APPEND)
    show("hole", lambda: (os.pwrite(file, b"ab", 3), os.lseek(file, 0, os.SEEK_CUR), os.read(file, 9)))
    show("append", lambda: (os.writev(appending, [b"c", b"d"]), os.read(os.dup(file), 1), os.read(file, 9)))
    show("truncate", lambda: (os.ftruncate(file, 4), os.write(file, b"e"), os.pread(file, 99, 0)))
    show("mode", lambda: oct(os.fstat(file).st_mode))
    show("read from write-only", lambda: os.read(appending, 1))
    show("seek before start", lambda: os.lseek(file, -99, os.SEEK_END))
    fcntl.flock(file, fcntl.LOCK_SH)
    show("shared lock", lambda: fcntl.flock(appending, fcntl.LOCK_SH | fcntl.LOCK_NB))
    show("exclusive lock", lambda: fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB))
    os.close(appending)
    show("lock after close", lambda: fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB))


def connected(listener: socket.socket) -> tuple[socket.socket, socket.socket]:
    return socket.create_connection(listener.getsockname()), listener.accept()[0]


def events_once(watched: socket.socket, wanted: int) -> int:
    """Waits for one of the wanted events, and returns all that have occurred."""
    poller = select.poll()
    poller.register(watched, wanted)
    poller.poll()
    poller.register(watched, select.POLLIN | select.POLLOUT | select.POLLRDHUP)
    return poller.poll()[0][1]


def sockets() -> None:
    listener = socket.create_server(("127.0.0.1", 7000))
    show("address in use", lambda: socket.create_server(("127.0.0.1", 7000)))
    show("refused", lambda: socket.create_connection(("127.0.0.1", 7001)))
    client, server = connected(listener)
    show("nothing to read", lambda: server.recv(1, socket.MSG_DONTWAIT))
    client.send(b"abc")
    show("peek", lambda: (server.recv(2, socket.MSG_PEEK), server.recv(9)))
    client.shutdown(socket.SHUT_WR)
    show("half closed", lambda: (events_once(server, select.POLLRDHUP), server.recv(1), server.send(b"x"), client.recv(1)))
    show("send after shutdown", lambda: client.send(b"x"))
    client.close()
    server.send(b"x")
    show("send to closed peer", lambda: events_once(server, select.POLLERR))
    show("next send", lambda: server.send(b"x"))
    client, server = connected(listener)
    client.send(b"unread")
    events_once(server, select.POLLIN)
    server.close()
    show("closed with unread bytes", lambda: events_once(client, select.POLLERR))
    show("read after reset", lambda: client.recv(1))
    show("next read", lambda: client.recv(1))


def epoll() -> None:
    reader, writer = os.pipe()
    counter = os.eventfd(0, os.EFD_NONBLOCK)
    poller = select.epoll()

    def ready() -> list[tuple[bool, int]]:
        return sorted((descriptor == reader, events) for descriptor, events in poller.poll(0))

    poller.register(reader, select.EPOLLIN | select.EPOLLET)
    poller.register(counter, select.EPOLLIN)
    show("second registration", lambda: poller.register(reader))
    os.write(writer, b"a")
    os.eventfd_write(counter, 2)
    show("edge and level", lambda: (ready(), ready(), os.eventfd_read(counter), ready()))
    show("modification", lambda: (poller.modify(reader, select.EPOLLIN | select.EPOLLET), ready()))
    os.close(writer)
    show("writer closed", lambda: (ready(), os.read(reader, 9), os.read(reader, 9)))


def processes() -> None:
    for number in (signal.SIGTERM, signal.SIGKILL):
        reader, writer = os.pipe()
        if not (child := os.fork()):
            os.read(reader, 1)
            os._exit(0)
        os.kill(child, number)
        print("signal", os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    reader, writer = os.pipe()
    thread = threading.Thread(target=os.write, args=(writer, b"from a thread"))
    thread.start()
    show("thread", lambda: (os.read(reader, 99), thread.join()))


for probe in (contents, sockets, epoll, processes, names):
    os.chdir(sys.argv[1])
    probe()
