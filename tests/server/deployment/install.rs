//! Installation: the install script is complete and idempotent, and works if the service user does not exist yet.

use crate::harness::{Server, TempDir, binary, cluster_ports, free_port, skip_missing, status};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Runs the install script with the binaries of this build, and returns its output.
fn install(prefix: &str) -> String {
    install_from(binary().parent().unwrap(), prefix)
}

fn install_from(bin_dir: &Path, prefix: &str) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/install.sh");
    let mut command = Command::new(script);
    // Use a service user that exists on every system.
    command.arg(prefix).env("BIN_DIR", bin_dir).env("SERVICE_USER", "nobody");
    let output = command.output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{stdout}{}", String::from_utf8_lossy(&output.stderr));
    stdout
}

/// Returns the installed programs that `packaging/programs` lists, as pairs of name and built binary.
fn programs() -> Vec<(&'static str, PathBuf)> {
    let lines = include_str!("../../../packaging/programs").lines().filter(|line| !line.starts_with('#'));
    let parse_line = |line: &'static str| {
        let mut words = line.split('|').map(str::trim);
        let (name, usage) = (words.next().unwrap(), words.next().unwrap());
        (name, binary().with_file_name(usage.strip_prefix('=').unwrap_or(name)))
    };
    lines.map(parse_line).collect()
}

#[test]
fn every_program_is_built_and_links_only_system_libraries() {
    const SYSTEM_LIBRARIES: [&str; 5] = ["linux-vdso.so.", "libgcc_s.so.", "libm.so.", "libc.so.", "/lib"];
    for (name, program) in programs() {
        assert!(program.is_file(), "{name}");
        let Ok(needs) = Command::new("ldd").arg(program).output() else { return skip_missing("ldd") };
        for library in String::from_utf8_lossy(&needs.stdout).lines().map(str::trim) {
            assert!(SYSTEM_LIBRARIES.iter().any(|known| library.starts_with(known)), "{name} needs {library}");
        }
    }
}

#[test]
fn programs_run_under_their_current_and_historical_names() {
    let dir = TempDir::new();
    for (name, program) in programs() {
        std::os::unix::fs::symlink(program, dir.join(name)).unwrap();
    }
    let old = ["redis-server", "redis-cli", "redis-benchmark", "redis-stat", "redis-check-aof", "redis-check-dump"];
    for name in old.into_iter().chain(["redis-check-rdb", "redis-sentinel"]) {
        let output = Command::new(dir.join(name)).arg("--version").output().unwrap();
        assert!(
            output.status.success() && output.stdout.to_ascii_lowercase().starts_with(b"redis"),
            "{name}: {output:?}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn installed_server_runs_and_reinstall_changes_nothing() {
    let dir = TempDir::new();
    let prefix = dir.join("prefix").to_str().unwrap().to_string();
    let first = install(&prefix);
    for name in [
        "bin/redis-server",
        "bin/redis-stat",
        "bin/start-cluster.sh",
        "bin/redstart-backup",
        "share/man/man1/redis-sentinel.1",
        "share/redstart/production.conf",
        "share/redstart/prometheus-alerts.yml",
        "etc/redis.conf",
        "etc/sentinel.conf",
        "lib/systemd/system/redstart.service",
        "lib/systemd/system/redstart-sentinel.service",
    ] {
        assert!(dir.join(&format!("prefix/{name}")).is_file(), "{name}");
        assert!(first.contains(&format!("wrote  {prefix}/{name}")), "{first}");
    }
    let link = std::fs::read_link(dir.join("prefix/bin/redis-check-rdb")).unwrap();
    assert_eq!(link, Path::new("redis-check-dump"));
    let second = install(&prefix);
    assert!(!second.contains("wrote") && !second.contains("made"), "{second}");

    let conf = format!("{prefix}/etc/redis.conf");
    let server = Server::with_args(dir, |port| vec![conf.clone(), "--port".to_string(), port.to_string()]);
    assert_eq!(server.client().config("dir"), format!("{prefix}/var"));
    assert_eq!(server.client().call(&["SAVE"]), status("OK"));
}

#[test]
#[ignore = "slow"]
fn production_guide_configures_an_installed_server() {
    let dir = TempDir::new();
    let prefix = dir.join("prefix").to_str().unwrap().to_string();
    install(&prefix);
    let guide = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/production.md")).unwrap();
    let (_, rest) = guide.split_once("redis.conf <<END\n").unwrap();
    let (lines, _) = rest.split_once("END\n").unwrap();
    let lines = lines.replace("/opt/redstart", &prefix).replace("$address ", "").replace("$address", "127.0.0.1");
    let lines = lines.replace("$(cat /root/cluster-secret)", &"5e".repeat(32));
    let conf = format!("{prefix}/etc/redis.conf");
    let ports = format!("metrics-port {}\ncluster-port {}\n", free_port(), free_port());
    std::fs::write(&conf, std::fs::read_to_string(&conf).unwrap() + &lines + &ports).unwrap();

    let shipped = std::fs::read_to_string(format!("{prefix}/share/redstart/production.conf")).unwrap();
    let names = shipped.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '));
    let names: Vec<&str> = names.map(|(name, _)| name).collect();
    // The second start reads the file that CONFIG REWRITE has written.
    let [first, second] = [(); 2].map(|()| {
        let arguments = |port: u16| vec![conf.clone(), "--port".to_string(), port.to_string()];
        let mut server = Server::with_args(TempDir::new(), arguments);
        let mut client = server.client();
        assert_eq!(client.call(&["AUTH", "$password"]), status("OK"));
        assert_eq!(client.config("shutdown-on-sigterm"), "failover");
        assert_ne!(client.config("maxmemory"), "0");
        let values: Vec<String> = names.iter().map(|name| client.config(name)).collect();
        assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
        assert_eq!(server.stop(), Some(0));
        values
    });
    assert_eq!(first, second, "{names:?}");
}

#[test]
#[ignore = "slow"]
fn make_install_writes_only_the_programs_and_start_cluster_finds_them() {
    let dir = TempDir::new();
    let mut make = Command::new("make");
    // `true` stands in for Cargo: the programs of this test run are built already.
    make.args(["-C", env!("CARGO_MANIFEST_DIR"), "install", "CARGO=true", "PREFIX=/opt/a blank"]);
    make.arg(format!("BIN_DIR={}", binary().parent().unwrap().display()));
    let Ok(made) = make.arg(format!("DESTDIR={}", dir.path().display())).output() else { return skip_missing("make") };
    assert!(made.status.success(), "{made:?}");
    let prefix = dir.join("opt/a blank");
    assert_eq!(std::fs::read_dir(&prefix).unwrap().count(), 1);
    for (name, _) in programs() {
        assert!(prefix.join("bin").join(name).is_file(), "{name}");
    }
    assert!(prefix.join("bin/redstart-backup").is_file());

    let script = |args: &[&str]| {
        let mut command = Command::new(prefix.join("bin/start-cluster.sh"));
        command.args(args).arg("--dir").arg(dir.join("cluster")).output().unwrap()
    };
    let started = script(&["--masters", "1", "--replicas", "0", "--port", &cluster_ports(1).to_string()]);
    let stopped = script(&["stop"]);
    assert!(started.status.success() && stopped.status.success(), "{started:?} {stopped:?}");
}

#[test]
#[ignore = "slow"]
fn reinstall_keeps_a_modified_config_file() {
    let dir = TempDir::new();
    let prefix = dir.join("prefix").to_str().unwrap().to_string();
    install(&prefix);
    let mine = dir.read("prefix/etc/redis.conf") + "maxclients 77\n";
    dir.write("prefix/etc/redis.conf", &mine);
    assert!(install(&prefix).contains("kept"));
    assert_eq!(dir.read("prefix/etc/redis.conf"), mine);
    assert!(dir.join("prefix/etc/redis.conf.new").is_file());
}

/// Installs manually, without the script.
#[test]
#[ignore = "slow"]
fn programs_and_config_can_be_installed_with_cp() {
    let dir = TempDir::new();
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    let built = binary().parent().unwrap().display().to_string();
    let script = format!(
        "mkdir bin etc var && cd {built} && cp redis-server redis-cli redis-benchmark redis-check-aof redis-check-dump \
         \"$0/bin\" && cd {} && cp redis.conf \"$0/etc\"",
        manifest.join("conf").display()
    );
    let mut shell = Command::new("sh");
    let copied = shell.args(["-c", &script]).arg(dir.path()).current_dir(dir.path()).status().unwrap();
    assert!(copied.success());
    let mut command = Command::new(dir.join("bin/redis-server"));
    command.arg(dir.join("etc/redis.conf")).arg("--dir").arg(dir.join("var"));
    let server = Server::from_command(dir, &mut command).unwrap_or_else(|(_, exited)| panic!("{}", exited.output));
    assert_eq!(server.client().call(&["SAVE"]), status("OK"));
    assert!(server.dir.join("var/dump.rdb").is_file());
}

/// Runs a sample of the tests without access to Tcl, Redis, `unshare` or `ip`. Most of the sampled tests need one of
/// these programs and must skip cleanly.
#[test]
fn tests_pass_without_external_programs() {
    let dir = TempDir::new();
    let tests = [
        "smoke::ping",
        "redis_replica_syncs_and_reconnects",
        "daemonize_works_with_empty_dev",
        "protected_mode_rejects_remote",
    ];
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(tests).env("PATH", dir.path()).env("REDSTART_REFERENCE", dir.path());
    let run = command.env_remove("REDSTART_ALL_TESTS").output().unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&run.stdout), String::from_utf8_lossy(&run.stderr));
    assert!(run.status.success() && stdout.contains(" 4 passed"), "{stdout}{stderr}");
    assert_eq!(stderr.matches("this machine lacks").count(), 3, "{stderr}");
}

#[test]
fn install_rejects_a_prefix_that_systemd_would_misparse() {
    let dir = TempDir::new();
    std::fs::create_dir(dir.join("a blank")).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/install.sh");
    // In the first case the relative prefix is valid, but the working directory's name makes the absolute path invalid.
    for (base, prefix) in [("a blank", "prefix"), (".", "this&that"), (".", "100%")] {
        let mut command = Command::new(&script);
        command.arg(prefix).current_dir(dir.join(base)).env("BIN_DIR", binary().parent().unwrap());
        let output = command.env("SERVICE_USER", "nobody").output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && stderr.contains("would misread"), "{prefix}: {stderr}");
        assert!(!dir.join(base).join(prefix).exists(), "{prefix}");
    }
}

#[test]
fn install_reports_programs_that_were_not_built() {
    let dir = TempDir::new();
    std::fs::create_dir(dir.join("built")).unwrap();
    std::os::unix::fs::symlink(binary(), dir.join("built/redis-server")).unwrap();
    let output = install_from(&dir.join("built"), dir.join("prefix").to_str().unwrap());
    assert!(output.contains("/bin/redis-cli (it has not been built"), "{output}");
    assert!(!dir.join("prefix/bin/redis-check-rdb").exists());
}

#[test]
#[ignore = "slow"]
fn install_creates_a_service_user_that_can_run_config_rewrite() {
    let dir = TempDir::new();
    let prefix = dir.join("prefix").to_str().unwrap().to_string();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/install.sh");
    // The script sees a copy of `/etc`, so the users of this machine are not modified.
    let in_copy = "cp -a /etc \"$0\" && mount --bind \"$0\" /etc && cd / && exec \"$@\"";
    let shell = |args: &[&str]| {
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-c", in_copy]).arg(dir.join("etc")).args(args);
        command.env("BIN_DIR", binary().parent().unwrap()).env("SERVICE_USER", "redstart-test");
        command.output().unwrap()
    };
    if !shell(&["useradd", "--help"]).status.success() {
        return skip_missing("root, `unshare`, useradd or permission to mount");
    }
    // The parent directories are owned by root.
    let install_and_run = "\"$0\" \"$1\" && setpriv --reuid redstart-test --regid redstart-test --clear-groups \
        \"$1/bin/redis-server\" \"$1/etc/redis.conf\" --port 0 --unixsocket \"$1/var/socket\" --daemonize yes \
            --logfile \"$1/var/log\" && \
        \"$1/bin/redis-cli\" -s \"$1/var/socket\" config rewrite; \
        \"$1/bin/redis-cli\" -s \"$1/var/socket\" shutdown nosave";
    let output = shell(&["sh", "-c", install_and_run, script.to_str().unwrap(), &prefix]);
    let stdout = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(stdout.contains("made   user redstart-test"), "{stdout}{errors}");
    assert!(stdout.ends_with("OK\n"), "{stdout}{errors}");
    assert!(dir.read("prefix/etc/redis.conf").contains("unixsocket"), "CONFIG REWRITE must have updated the file");
}

#[test]
fn unit_is_copied_and_an_upgrade_names_a_linked_or_outdated_one() {
    let copy = "install -m 644 /opt/redstart/lib/systemd/system/redstart.service /etc/systemd/system";
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for page in ["docs/install.md", "docs/production.md", "docs/zh/production.md"] {
        let text = std::fs::read_to_string(root.join(page)).unwrap();
        assert!(text.contains(copy) && !text.contains("enable --now /"), "{page}");
    }
    if !Command::new("unshare").args(["-m", "test", "-d", "/etc/systemd/system"]).status().is_ok_and(|it| it.success())
    {
        return skip_missing("root, `unshare` or systemd");
    }
    let dir = TempDir::new();
    std::os::unix::fs::symlink("/bin/sh", dir.join("redis-server")).unwrap();
    let script = r#"
        mount -t tmpfs none /etc/systemd/system
        systemctl() { :; }
        upgrade() { advice=$("$0" "$1" | grep '^    rm ') && eval "$advice" && echo replaced || echo kept; }
        upgrade "$1"
        ln -s "$1/lib/systemd/system/redstart.service" /etc/systemd/system
        upgrade "$1"
        upgrade "$1"
        echo Alias=old.service >>/etc/systemd/system/redstart.service
        upgrade "$1"
        upgrade "$1""#;
    let mut command = Command::new("unshare");
    command.args(["-m", "bash", "-ec", script]).arg(root.join("scripts/install.sh")).arg(dir.join("prefix"));
    let output = command.env("SERVICE_USER", "nobody").env("BIN_DIR", dir.path()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "kept\nreplaced\nkept\nreplaced\nkept\n", "{output:?}");
    let unit = dir.read("prefix/lib/systemd/system/redstart.service");
    assert!(unit.lines().any(|line| line.starts_with("RequiresMountsFor=") && line.ends_with("prefix/var")), "{unit}");
}

#[test]
fn units_keep_the_server_running_after_an_oom_kill_of_its_child() {
    let dir = TempDir::new();
    std::os::unix::fs::symlink("/bin/sh", dir.join("redis-server")).unwrap();
    install_from(dir.path(), dir.join("prefix").to_str().unwrap());
    let installed = |name| dir.read(&format!("prefix/lib/systemd/system/{name}.service"));
    // The units of the Debian package come from the template. The manual adapts the unit of Debian's Redis.
    let template = include_str!("../../../packaging/redis.service");
    let manual = include_str!("../../../docs/install.md");
    for text in [&installed("redstart"), &installed("redstart-sentinel"), template, manual] {
        let section = text.lines().map(str::trim).skip_while(|line| *line != "[Service]").skip(1);
        let settings = section.take_while(|line| !line.starts_with('['));
        let policies: Vec<_> = settings.filter_map(|line| line.strip_prefix("OOMPolicy=")).collect();
        assert_eq!(policies, ["continue"], "{text}");
    }
}

#[test]
fn units_for_an_old_systemd_have_no_system_call_filter_and_no_timeouts() {
    for (version, is_old) in [("219", true), ("239 (239-82.el8)", false)] {
        let dir = TempDir::new();
        std::os::unix::fs::symlink("/bin/sh", dir.join("redis-server")).unwrap();
        let output = Command::new("bash")
            .args(["-c", r#"systemctl() { echo "systemd $VERSION"; }; export -f systemctl; "$0" "$1""#])
            .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/install.sh"))
            .arg(dir.join("prefix"))
            .envs([("VERSION", version), ("SERVICE_USER", "nobody")])
            .env("BIN_DIR", dir.join(""))
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let unit = dir.read("prefix/lib/systemd/system/redstart.service");
        assert_eq!(unit.contains("\nSystemCallFilter="), !is_old, "{unit}");
        assert_eq!(unit.contains("\nTimeoutStartSec=0\nTimeoutStopSec=0\n"), is_old, "{unit}");
    }
}
