//! The install script puts everything in place, twice without harm, also where there is no user for the server.

use crate::harness::{Folder, Server, binary, cluster_ports, left_out, status};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Runs the script with the programs of this build; what it printed.
fn install(prefix: &str) -> String {
    install_from(binary().parent().unwrap(), prefix)
}

fn install_from(bin_dir: &Path, prefix: &str) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/install.sh");
    let mut command = Command::new(script);
    // One that every system has.
    command.arg(prefix).env("BIN_DIR", bin_dir).env("SERVICE_USER", "nobody");
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{said}{}", String::from_utf8_lossy(&output.stderr));
    said
}

/// What is installed, from the list that the scripts read: a name, and the program that stands behind it.
fn programs() -> Vec<(&'static str, PathBuf)> {
    let lines = include_str!("../../packaging/programs").lines().filter(|line| !line.starts_with('#'));
    let row = |line: &'static str| {
        let mut words = line.split('|').map(str::trim);
        let (name, usage) = (words.next().unwrap(), words.next().unwrap());
        (name, binary().with_file_name(usage.strip_prefix('=').unwrap_or(name)))
    };
    lines.map(row).collect()
}

#[test]
fn a1_every_program_is_built_and_needs_nothing_but_the_c_library() {
    const THERE: [&str; 5] = ["linux-vdso.so.", "libgcc_s.so.", "libm.so.", "libc.so.", "/lib"];
    for (name, program) in programs() {
        assert!(program.is_file(), "{name}");
        let Ok(needs) = Command::new("ldd").arg(program).output() else { return left_out("ldd") };
        for library in String::from_utf8_lossy(&needs.stdout).lines().map(str::trim) {
            assert!(THERE.iter().any(|known| library.starts_with(known)), "{name} needs {library}");
        }
    }
}

#[test]
fn a3_all_programs_run_under_the_names_of_every_release() {
    let folder = Folder::new();
    for (name, program) in programs() {
        std::os::unix::fs::symlink(program, folder.join(name)).unwrap();
    }
    let old = ["redis-server", "redis-cli", "redis-benchmark", "redis-stat", "redis-check-aof", "redis-check-dump"];
    for name in old.into_iter().chain(["redis-check-rdb", "redis-sentinel"]) {
        let said = Command::new(folder.join(name)).arg("--version").output().unwrap();
        assert!(said.status.success() && said.stdout.to_ascii_lowercase().starts_with(b"redis"), "{name}: {said:?}");
    }
}

#[test]
fn a2_what_was_installed_runs_and_a_second_time_changes_nothing() {
    let folder = Folder::new();
    let prefix = folder.join("prefix").to_str().unwrap().to_string();
    let first = install(&prefix);
    for name in [
        "bin/redis-server",
        "bin/redis-stat",
        "bin/start-cluster.sh",
        "share/man/man1/redis-sentinel.1",
        "etc/redis.conf",
        "etc/sentinel.conf",
        "lib/systemd/system/redstart.service",
        "lib/systemd/system/redstart-sentinel.service",
    ] {
        assert!(folder.join(&format!("prefix/{name}")).is_file(), "{name}");
        assert!(first.contains(&format!("wrote  {prefix}/{name}")), "{first}");
    }
    let link = std::fs::read_link(folder.join("prefix/bin/redis-check-rdb")).unwrap();
    assert_eq!(link, Path::new("redis-check-dump"));
    let second = install(&prefix);
    assert!(!second.contains("wrote") && !second.contains("made"), "{second}");

    let conf = format!("{prefix}/etc/redis.conf");
    let server = Server::with_args(folder, |port| vec![conf.clone(), "--port".to_string(), port.to_string()]);
    assert_eq!(server.client().config("dir"), format!("{prefix}/var"));
    assert_eq!(server.client().ask(&["SAVE"]), status("OK"));
}

#[test]
fn make_install_writes_only_the_programs_and_start_cluster_finds_them() {
    let folder = Folder::new();
    let mut make = Command::new("make");
    // `true` stands in for Cargo: the programs of this test run are built already.
    make.args(["-C", env!("CARGO_MANIFEST_DIR"), "install", "CARGO=true", "PREFIX=/opt/a blank"]);
    make.arg(format!("BIN_DIR={}", binary().parent().unwrap().display()));
    let Ok(made) = make.arg(format!("DESTDIR={}", folder.path().display())).output() else { return left_out("make") };
    assert!(made.status.success(), "{made:?}");
    let prefix = folder.join("opt/a blank");
    assert_eq!(std::fs::read_dir(&prefix).unwrap().count(), 1);
    for (name, _) in programs() {
        assert!(prefix.join("bin").join(name).is_file(), "{name}");
    }

    let script = |args: &[&str]| {
        let mut command = Command::new(prefix.join("bin/start-cluster.sh"));
        command.args(args).arg("--dir").arg(folder.join("cluster")).output().unwrap()
    };
    let started = script(&["--masters", "1", "--replicas", "0", "--port", &cluster_ports(1).to_string()]);
    let stopped = script(&["stop"]);
    assert!(started.status.success() && stopped.status.success(), "{started:?} {stopped:?}");
}

#[test]
fn a2_a_changed_configuration_is_kept() {
    let folder = Folder::new();
    let prefix = folder.join("prefix").to_str().unwrap().to_string();
    install(&prefix);
    let mine = folder.read("prefix/etc/redis.conf") + "maxclients 77\n";
    folder.write("prefix/etc/redis.conf", &mine);
    assert!(install(&prefix).contains("kept"));
    assert_eq!(folder.read("prefix/etc/redis.conf"), mine);
    assert!(folder.join("prefix/etc/redis.conf.new").is_file());
}

/// By hand, as before there was a script.
#[test]
fn a7_programs_and_configuration_can_be_copied_from_one_folder() {
    let folder = Folder::new();
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    let built = binary().parent().unwrap().display().to_string();
    let typed = format!(
        "mkdir bin etc var && cd {built} && cp redis-server redis-cli redis-benchmark redis-check-aof redis-check-dump \
         \"$0/bin\" && cd {} && cp redis.conf \"$0/etc\"",
        manifest.join("conf").display()
    );
    let mut shell = Command::new("sh");
    let copied = shell.args(["-c", &typed]).arg(folder.path()).current_dir(folder.path()).status().unwrap();
    assert!(copied.success());
    let mut command = Command::new(folder.join("bin/redis-server"));
    command.arg(folder.join("etc/redis.conf")).arg("--dir").arg(folder.join("var"));
    let server = Server::by_command(folder, &mut command).unwrap_or_else(|(_, ended)| panic!("{}", ended.output));
    assert_eq!(server.client().ask(&["SAVE"]), status("OK"));
    assert!(server.folder.join("var/dump.rdb").is_file());
}

/// No Tcl and no other Redis, `unshare` or `ip`, which most of these tests would use.
#[test]
fn a8_tests_pass_where_no_other_program_is_installed() {
    let folder = Folder::new();
    let tests = ["smoke::ping", "the_reference_follows", "a_daemon_needs_no_devices", "b4_from_another_machine"];
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(tests).env("PATH", folder.path()).env("REDSTART_REFERENCE", folder.path());
    let run = command.env_remove("REDSTART_ALL_TESTS").output().unwrap();
    let (said, told) = (String::from_utf8_lossy(&run.stdout), String::from_utf8_lossy(&run.stderr));
    assert!(run.status.success() && said.contains(" 4 passed"), "{said}{told}");
    assert_eq!(told.matches("this machine lacks").count(), 3, "{told}");
}

#[test]
fn a_folder_that_systemd_would_misread_is_refused_before_anything_is_made() {
    let folder = Folder::new();
    std::fs::create_dir(folder.join("a blank")).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/install.sh");
    // A path that is good by itself may lie in a folder that is not.
    for (base, prefix) in [("a blank", "prefix"), (".", "this&that"), (".", "100%")] {
        let mut command = Command::new(&script);
        command.arg(prefix).current_dir(folder.join(base)).env("BIN_DIR", binary().parent().unwrap());
        let output = command.env("SERVICE_USER", "nobody").output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("would misread"), "{prefix}: {said}");
        assert!(!folder.join(base).join(prefix).exists(), "{prefix}");
    }
}

#[test]
fn a_program_that_was_not_built_is_named() {
    let folder = Folder::new();
    std::fs::create_dir(folder.join("built")).unwrap();
    std::os::unix::fs::symlink(binary(), folder.join("built/redis-server")).unwrap();
    let said = install_from(&folder.join("built"), folder.join("prefix").to_str().unwrap());
    assert!(said.contains("/bin/redis-cli (it has not been built"), "{said}");
    assert!(!folder.join("prefix/bin/redis-check-rdb").exists());
}

#[test]
fn without_a_user_for_the_server_one_is_made_and_may_rewrite_the_configuration() {
    let folder = Folder::new();
    let prefix = folder.join("prefix").to_str().unwrap().to_string();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/install.sh");
    // The users of this machine are not touched: the script finds a copy of /etc.
    let in_copy = "cp -a /etc \"$0\" && mount --bind \"$0\" /etc && cd / && exec \"$@\"";
    let shell = |args: &[&str]| {
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-c", in_copy]).arg(folder.join("etc")).args(args);
        command.env("BIN_DIR", binary().parent().unwrap()).env("SERVICE_USER", "redstart-test");
        command.output().unwrap()
    };
    if !shell(&["useradd", "--help"]).status.success() {
        return left_out("root, `unshare`, useradd or the right to mount");
    }
    // The folders above belong to root.
    let served = "\"$0\" \"$1\" && setpriv --reuid redstart-test --regid redstart-test --clear-groups \
        \"$1/bin/redis-server\" \"$1/etc/redis.conf\" --port 0 --unixsocket \"$1/var/socket\" --daemonize yes \
            --logfile \"$1/var/log\" && \
        \"$1/bin/redis-cli\" -s \"$1/var/socket\" config rewrite; \
        \"$1/bin/redis-cli\" -s \"$1/var/socket\" shutdown nosave";
    let output = shell(&["sh", "-c", served, script.to_str().unwrap(), &prefix]);
    let said = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("made   user redstart-test"), "{said}{errors}");
    assert!(said.ends_with("OK\n"), "{said}{errors}");
    assert!(folder.read("prefix/etc/redis.conf").contains("unixsocket"), "it was written");
}

#[test]
fn the_way_back_names_every_directive_that_redis_7_0_does_not_know() {
    let server = Server::start();
    let manual = include_str!("../../docs/install.md");
    let (_, way_back) = manual.split_once("\n## Go back to Redis\n").unwrap();
    let known = include_str!("../data/config-defaults-7.0.15.txt");
    let is_known = |name: &str| known.lines().any(|line| line.split('\t').next() == Some(name));
    let reply = server.client().ask(&["CONFIG", "GET", "*"]);
    let names: Vec<String> = reply.list().iter().step_by(2).map(|name| name.text()).collect();
    assert!(names.iter().any(|name| is_known(name)));
    for name in names.iter().filter(|name| !is_known(name)) {
        let prefix = ["commandlog-", "cluster-announce-client-"].into_iter().find(|prefix| name.starts_with(prefix));
        let name = prefix.unwrap_or(name);
        assert!(way_back.contains(&format!("`{name}`")), "{name}");
    }
}
