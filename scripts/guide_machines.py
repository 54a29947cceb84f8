"""The machines of check-production-guide: namespaces with an address and their own /etc, /opt, /root and /var/backups."""

import shutil
import subprocess
import tempfile
from pathlib import Path

from server_harness import wait_until

SUBSTITUTES = Path(__file__).resolve().with_name("guide-substitutes.sh").read_text()
SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
STATUS_MARK = "\nexit status of the block: "
MOUNTS = """
mkdir etc work opt root backups
mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=work none /etc
mkdir -p /etc/systemd/system
mount --bind opt /opt
mount --bind root /root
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
        Shell(self).run("stop_service KILL")

    def power_on(self) -> None:
        run_script(f"ip link set {self._link} up")
        Shell(self).run("start_service")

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

    def run(self, block: str) -> None:
        self.start(block)
        self.finish()

    def succeeds(self, block: str) -> bool:
        self.start(block)
        wait_until(block, self._has_finished)
        return f"{STATUS_MARK}0." in self.output()

    def repeat(self, block: str) -> None:
        wait_until(f"the success of {block}", lambda: self.succeeds(f"sleep 1; {block}"))
