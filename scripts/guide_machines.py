"""The machines, servers and application that the checks of the guides share.

A machine is a set of namespaces with an address and its own /etc, /opt, /root, /usr/local and /var/backups.
"""

import abc
import contextlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

from server_harness import Client, ReplyError, ServerError, succeeds, wait_until

ROOT = Path(__file__).resolve().parent.parent
PORT = 6379
SOURCE_PASSWORD = "password-of-the-source"
# One hash tag for each half of the slots. The first has slot 741, which moves when a master is added.
TAGS = ("{age}", "{a}")
OLD_PREFIX = "/usr/local/redis"
OLD_CONFIG = f"""daemonize\tyes
pidfile\t{OLD_PREFIX}/var/redis.pid
logfile\t{OLD_PREFIX}/var/redis.log
dir\t{OLD_PREFIX}/var
requirepass\t{SOURCE_PASSWORD}
timeout\t300
appendonly\tyes
"""
SUBSTITUTES = Path(__file__).resolve().with_name("guide-substitutes.sh").read_text()
SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
STATUS_MARK = "\nexit status of the block: "
MOUNTS = """
mkdir etc work opt root local backups
mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=work none /etc
mkdir -p /etc/systemd/system
mount --bind opt /opt
mount --bind root /root
mount --bind local /usr/local
mount --bind backups /var/backups
echo $$ >pid
echo mounted
exec sleep infinity
"""


class CheckError(Exception):
    """A command failed, or did not have the effect that the guide describes."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise CheckError(problem)


def run_script(script: str, *launcher: str) -> None:
    subprocess.run([*launcher, "sh", "-ec", script], check=True)


def create_network() -> None:
    """Creates the bridge that connects the machines with this process."""
    run_script("ip link add lan address 02:00:00:00:00:fe type bridge; ip address add 10.0.0.254/24 dev lan")
    run_script("ip link set lan up; ip link set lo up")


class Machine:
    """The machine 10.0.0.NUMBER."""

    def __init__(self, machines: Path, number: int) -> None:
        self.address = f"10.0.0.{number}"
        self.directory = machines / self.address
        self.directory.mkdir()
        self._link = f"machine{number}"
        command = ["unshare", "--net", "--mount", "sh", "-ec", MOUNTS]
        self._holder = subprocess.Popen(command, cwd=self.directory, stdout=subprocess.PIPE)
        require(self._holder.stdout and self._holder.stdout.readline(), f"cannot create the machine {self.address}")
        self.root = Path(f"/proc/{self._holder.pid}/root")
        self.in_network = ["nsenter", f"--target={self._holder.pid}", "--net"]
        run_script(f"ip link add {self._link} up master lan type veth peer eth0 netns {self._holder.pid}")
        run_script(f"ip link set lo up; ip link set eth0 address 02:00:00:00:00:{number:02x} up", *self.in_network)
        run_script(f"ip address add {self.address}/24 dev eth0", *self.in_network)

    def power_off(self) -> None:
        """Disconnects the machine first, so that its peers get no TCP reset. The page cache survives."""
        run_script(f"ip link set {self._link} down")
        Shell(self).run("for_enabled_services stop_service KILL")

    def power_on(self) -> None:
        run_script(f"ip link set {self._link} up")
        Shell(self).run("for_enabled_services start_service")

    def destroy(self) -> None:
        self.power_off()
        run_script(f"ip link delete {self._link}")
        self._holder.kill()
        shutil.rmtree(self.directory)


class Shell:
    """A new shell of root on a machine. It inherits no variables and reads no profile."""

    def __init__(self, machine: Machine) -> None:
        self._address = machine.address
        variables = {"PATH": SYSTEM_PATH, "MACHINE": str(machine.directory), "MACHINES": str(machine.directory.parent)}
        self._log = Path(tempfile.mkdtemp(dir=machine.directory), "output")
        command = [*machine.in_network, "--mount", "bash", "--norc", "-o", "pipefail"]
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=log, stderr=log)
        self.type(f"{SUBSTITUTES}\nexport HOME=/root; cd; trap 'block_failed=1' ERR")

    def type(self, line: str) -> None:
        assert self._process.stdin
        self._process.stdin.write(f"{line}\n".encode())
        self._process.stdin.flush()

    def output(self) -> str:
        return self._log.read_text(errors="replace")

    def start(self, block: str) -> None:
        """Starts a block of commands, which can read what is typed afterwards."""
        self._log.write_text("")
        self.type(f'block_failed=0; {{ {block}\n}}; printf %s "{STATUS_MARK}$(($? | block_failed))."')

    def _has_finished(self) -> bool:
        require(self._process.poll() is None, f"the shell on {self._address} has exited:\n{self.output()}")
        return "." in self.output().partition(STATUS_MARK)[2]

    def expect(self, text: str) -> None:
        wait_until(f"'{text}' on {self._address}", lambda: text in self.output() or self._has_finished())
        require(text in self.output(), f"'{text}' is missing on {self._address}:\n{self.output()}")

    def finish(self) -> None:
        """Waits for the block, all of whose commands must succeed."""
        self.expect(f"{STATUS_MARK}0.")

    def run(self, block: str, *answers: str) -> None:
        self.start(block)
        for answer in answers:
            self.type(answer)
        self.finish()

    def succeeds(self, block: str) -> bool:
        self.start(block)
        wait_until(block, self._has_finished)
        return f"{STATUS_MARK}0." in self.output()

    def repeat(self, block: str, *texts: str) -> None:
        """Repeats a block until it succeeds and prints all of `texts`."""
        wait_until(
            f"the success of {block}",
            lambda: self.succeeds(f"sleep 1; {block}") and all(text in self.output() for text in texts),
        )

    def require_quiet_doctor(self, *topics: str) -> None:
        """Fails if the doctor mentions a topic. Its exit status also depends on the kernel settings of the host."""
        self.succeeds("redis-stat doctor")
        report = " ".join(self.output().split())
        require("redstart-" in report and not any(topic in report for topic in topics), f"the doctor says:\n{self.output()}")


def run_on_each(shells: list[Shell], block: str) -> None:
    for shell in shells:
        shell.start(block)
    for shell in shells:
        shell.finish()


def blocks_of(text: str, language: str = "sh") -> list[str]:
    return re.findall(rf"(?ms)^```{language}\n(.*?)\n```$", text)


def sections(page: str) -> dict[str, list[str]]:
    """Returns the shell blocks under each heading that has any."""
    parts = re.split(r"(?m)^#+ ", page)
    return {part.partition("\n")[0]: blocks_of(part) for part in parts if blocks_of(part)}


@contextlib.contextmanager
def connected(address: str, password: str) -> Iterator[Client]:
    with contextlib.closing(Client(PORT, host=address)) as client:
        client.call("AUTH", password)
        yield client


def is_listening(address: str, port: int) -> bool:
    try:
        Client(port, host=address).close()
    except OSError:
        return False
    return True


class Application:
    """Writes numbered keys to both shards, and remembers those that were acknowledged."""

    def __init__(self) -> None:
        self.keys: list[str] = []

    def write(self, address: str, password: str) -> None:
        key = f"{TAGS[len(self.keys) % 2]}order:{len(self.keys)}"
        try:
            with connected(address, password) as client:
                client.call("SET", key, key.upper())
        except ReplyError as error:
            if not str(error).startswith("MOVED"):
                raise
            self.write(str(error).split()[2].partition(":")[0], password)
        else:
            self.keys.append(key)

    @contextlib.contextmanager
    def running(self, address: str, password: str) -> Iterator[None]:
        """Writes in the background, and repeats a write that fails."""
        stop = Event()

        def keep_writing() -> None:
            while not stop.wait(0.01):
                with contextlib.suppress(OSError, ReplyError):
                    self.write(address, password)

        with ThreadPoolExecutor() as pool:
            writer = pool.submit(keep_writing)
            try:
                self.wait_for_writes()
                yield
            finally:
                stop.set()
            writer.result()

    def wait_for_writes(self) -> None:
        wanted = len(self.keys) + 200
        wait_until("writes of the application", lambda: len(self.keys) >= wanted)

    def is_stored_on(self, machines: list[Machine], password: str, wanted_copies: int = 2) -> bool:
        """Returns true if that many nodes have the keys of each shard."""
        for tag in TAGS:
            keys = [key for key in self.keys if key.startswith(tag)]
            copies = 0
            for machine in machines:
                with connected(machine.address, password) as client:
                    succeeds(client, "READONLY")  # Only a cluster has this command.
                    if succeeds(client, "EXISTS", tag):
                        copies += client.array("MGET", *keys) == [key.upper() for key in keys]
            if copies != wanted_copies:
                return False
        return True


class OldServers:
    """Servers of Redis that were installed by hand under OLD_PREFIX, with only the features of Redis 3.0.

    The first half of the machines are the masters, which lack `masterauth`.
    """

    def __init__(self, work: Path, programs: Path, numbers: Iterable[int], config: str = OLD_CONFIG) -> None:
        self.programs, self.config = programs, config
        self.machines = [Machine(work, number) for number in numbers]

    def _start(self, machine: Machine, settings: str) -> None:
        shell, prefix = Shell(machine), Path(f"{machine.root}{OLD_PREFIX}")
        shell.run(f"mkdir -p {OLD_PREFIX}/{{bin,etc,var}}")
        if machine in self.machines[len(self.machines) // 2 :]:
            settings += f"masterauth {SOURCE_PASSWORD}\n"
        (prefix / "etc/redis.conf").write_text(self.config + settings)
        shutil.copy(self.programs / "redis-server", prefix / "bin")
        shell.run(f"cd {OLD_PREFIX}/bin; setsid --fork ./redis-server ../etc/redis.conf </dev/null >/dev/null")
        wait_until("an old server", lambda: is_listening(machine.address, PORT))

    def start_pair(self) -> None:
        master, replica = self.machines
        self._start(master, "")
        self._start(replica, f"slaveof {master.address} {PORT}\n")

    def start_cluster(self) -> None:
        for machine in self.machines:
            self._start(machine, "cluster-enabled yes\ncluster-config-file nodes-6379.conf\ncluster-node-timeout 5000\n")
        with contextlib.ExitStack() as stack:
            self._join([stack.enter_context(connected(machine.address, SOURCE_PASSWORD)) for machine in self.machines])

    def _join(self, nodes: list[Client]) -> None:
        masters, replicas = nodes[:2], nodes[2:]
        for index, master in enumerate(masters):
            master.call("CLUSTER", "ADDSLOTS", *range(index * 8192, (index + 1) * 8192))
        for machine in self.machines[1:]:
            nodes[0].call("CLUSTER", "MEET", machine.address, PORT)
        wait_until("the source", lambda: all("cluster_state:ok" in node.text("CLUSTER", "INFO") for node in nodes))
        for master, replica in zip(masters, replicas, strict=True):
            myself = next(line for line in master.text("CLUSTER", "NODES").splitlines() if "myself" in line)
            replica.call("CLUSTER", "REPLICATE", myself.split()[0])
        wait_until("the source's replicas", lambda: all("link_status:up" in node.text("INFO") for node in replicas))
        wait_until("the source's roles", lambda: all(node.text("CLUSTER", "NODES").count("slave") == 2 for node in nodes))


class Deployment(contextlib.ExitStack, abc.ABC):
    """The servers of a production guide. A method that is named after a heading takes that section's blocks."""

    SIZE: int
    # The number of nodes that store each key.
    COPIES: int

    def __init__(self, work: Path, tarball: Path, source: Path, machines: list[Machine] | None = None) -> None:
        super().__init__()
        self.work, self.tarball = work, tarball
        self.machines = machines or [Machine(work, number) for number in range(1, self.SIZE + 1)]
        self.first = self.machines[0]
        self.source = OldServers(work, source, range(11, 15))
        self.password_suffix = ""
        self.application, self.before_cutover = Application(), Application()

    def shells(self) -> list[Shell]:
        return [Shell(machine) for machine in self.machines]

    def password(self) -> str:
        return (self.first.root / "root/redis-password").read_text().strip()

    def ask(self, machine: Machine, *words: str) -> str:
        with connected(machine.address, self.password()) as client:
            return client.text(*words)

    @abc.abstractmethod
    def wait_until_healthy(self) -> None:
        """Waits until the doctor expects a failover to succeed."""

    def address_for_writes(self) -> str:
        return self.first.address

    def verify(self, application: Application) -> None:
        self.wait_until_healthy()
        wait_until("all acknowledged writes", lambda: application.is_stored_on(self.machines, self.password(), self.COPIES))

    def prepare_the_machines(self, create_password: str) -> None:
        Shell(self.first).run(create_password)

    def install_on(self, machine: Machine, install: str) -> None:
        shutil.copy(self.tarball, machine.root / "root")
        Shell(machine).run(re.sub(r"address=\S+", f"address={machine.address}", install))

    def install_and_configure(self, install: str) -> None:
        for machine in self.machines:
            self.install_on(machine, install)

    def back_up(self, schedule: str) -> None:
        run_on_each(self.shells(), schedule)

    def run_backup_job(self) -> None:
        # Cron runs what follows the five time fields and the user.
        run_cron_job = """env -i PATH=/usr/bin:/bin sh -c "$(cut -d ' ' -f 7- /etc/cron.d/redstart)" """
        run_on_each(self.shells(), f"rm -rf /var/backups/redstart; {run_cron_job}; ls /var/backups/redstart/*/dump.rdb")

    def move_your_data(self, move: str, back_up: str) -> None:
        shell = Shell(self.first)
        self.source.start_cluster()
        with self.application.running(self.source.machines[0].address, SOURCE_PASSWORD):
            shell.start(move)
            shell.type(SOURCE_PASSWORD)
            shell.expect("Type 'cutover'")
            self.application.wait_for_writes()
            shell.type("cutover")
            shell.expect("The migration is complete")
            shell.finish()
        self.before_cutover.keys = self.application.keys.copy()
        self.password_suffix = "".join(re.findall(r"moved-[0-9a-f]+", shell.output())[-1:])
        with self.application.running(self.address_for_writes(), self.password()):
            run_on_each(self.shells(), back_up)
        self.verify(self.application)

    def stop_the_old_servers(self, stop: str) -> None:
        Shell(self.first).run(stop, SOURCE_PASSWORD + self.password_suffix)
        for machine in self.source.machines:
            require(not is_listening(machine.address, PORT), f"the old server {machine.address} still runs")


class ProductionCluster(Deployment):
    """The cluster of docs/production.md."""

    SIZE, COPIES = 4, 2

    def wait_until_healthy(self) -> None:
        doctor = f"/opt/redstart/bin/redis-cli --cluster doctor {self.first.address}:{PORT}"
        Shell(self.first).repeat(f"REDISCLI_AUTH={self.password()} {doctor}")

    def create_the_cluster(self, create: str, doctor: str) -> None:
        shell = Shell(self.first)
        shell.run(create)
        shell.repeat(doctor)


class SentinelGroup(Deployment):
    """The servers and sentinels of docs/sentinel.md."""

    SIZE, COPIES = 3, 3
    GUIDE = (ROOT / "docs/sentinel.md").read_text()
    CREATE_PASSWORD, INSTALL, DOCTOR = sections(GUIDE)["Install the group"]

    def install_the_group(self) -> None:
        self.prepare_the_machines(self.CREATE_PASSWORD)
        self.install_and_configure(self.INSTALL)
        self.wait_until_healthy()

    def info(self, machine: Machine) -> dict[str, str]:
        """Tries twice, because a sentinel closes all connections of a server whose role it changes."""
        with contextlib.suppress(ConnectionError), connected(machine.address, self.password()) as client:
            return client.fields("INFO")
        with connected(machine.address, self.password()) as client:
            return client.fields("INFO")

    def wait_until_healthy(self) -> None:
        def linked_replicas() -> int:
            return sum(self.info(machine).get("master_link_status") == "up" for machine in self.machines)

        wait_until("two replicas", lambda: linked_replicas() == 2)
        for shell in self.shells():
            shell.repeat(self.DOCTOR, "OK 3 usable Sentinels", "would succeed")

    def master(self) -> Machine:
        (master,) = (machine for machine in self.machines if self.info(machine)["role"] == "master")
        return master

    def address_for_writes(self) -> str:
        return self.master().address

    def wait_for_failover(self, old: Machine) -> Machine:
        """Returns the new master. Does not connect to the old one, which may be unreachable."""
        others = [machine for machine in self.machines if machine != old]
        wait_until("a new master", lambda: any(self.info(machine)["role"] == "master" for machine in others))
        return next(machine for machine in others if self.info(machine)["role"] == "master")


def make_tarball(programs: Path, work: Path) -> Path:
    name = "redstart-0-linux-local"
    script = '. packaging/portable.sh; lay_out_tarball "$0" "$1/$2"; cd "$1"; tar -I "gzip -1" -cf "$2.tar.gz" "$2"'
    subprocess.run(["bash", "-ec", script, programs, work, name], cwd=ROOT, check=True)
    return work / f"{name}.tar.gz"


def _check_in_namespaces(check: Callable[[Path, Path, Path], None]) -> None:
    ours, redis, work = (Path(path).resolve() for path in sys.argv[1:])
    # The upper directory of an overlay cannot be on another overlay, as in a container.
    subprocess.run(["mount", "-t", "tmpfs", "none", work], check=True)
    create_network()
    check(work, make_tarball(ours, work) if ours.is_dir() else ours, redis)


def _restart_in_namespaces(programs: Iterable[str]) -> None:
    require(os.geteuid() == 0, "it needs root")
    require(Path(sys.argv[1]).exists(), f"{sys.argv[1]} does not exist")
    for program in "ip", "openssl", *programs, f"{sys.argv[2]}/redis-server":
        require(shutil.which(program), f"{program} is missing")
    # All processes and mounts end with the first process of these namespaces.
    unshare = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
    with tempfile.TemporaryDirectory(dir="/tmp") as work:
        sys.exit(subprocess.call([*unshare, sys.executable, *sys.argv, work]))


def run_check(check: Callable[[Path, Path, Path], None], usage: str | None, *needed_programs: str) -> None:
    """Calls `check` in new namespaces with a work directory, our tarball and the directory of Redis."""
    try:
        if len(sys.argv) == 4 and os.getpid() == 1:
            _check_in_namespaces(check)
        elif len(sys.argv) == 3:
            _restart_in_namespaces(needed_programs)
        else:
            sys.exit(usage)
    except (CheckError, ServerError) as failure:
        sys.exit(f"{Path(sys.argv[0]).name}: {failure}")
