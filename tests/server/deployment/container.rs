//! Tests the image's entry point and environment, and the settings of the Kubernetes manifest, without a container.
//!
//! The tests of the server's user and of a read-only root file system need root and `unshare`. `scripts/check-image`
//! builds the image, and `scripts/check-kubernetes` runs the manifest.

use std::path::PathBuf;
use std::process::Command;

use crate::harness::{Server, TempDir, binary, free_port, skip_missing, status};

const PROTECTED_MODE_DEFAULT: &str = "REDSTART_PROTECTED_MODE_DEFAULT";

fn entrypoint() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("packaging/docker-entrypoint.sh")
}

/// Writes an executable script to the `bin` subdirectory, and returns a `PATH` that starts with that directory.
fn on_path(dir: &TempDir, name: &str, script: &str) -> String {
    std::fs::create_dir_all(dir.join("bin")).unwrap();
    dir.write_executable(&format!("bin/{name}"), script);
    format!("{}:{}", dir.join("bin").display(), std::env::var("PATH").unwrap())
}

/// Returns the command that the entry point runs, with a `|` after each word. `args` are separated by spaces.
fn entrypoint_command(args: &str) -> String {
    let dir = TempDir::new();
    let path = on_path(&dir, "id", "#!/bin/sh\necho 1000\n");
    for name in ["redis-server", "valkey-server", "redis-sentinel", "redis-cli"] {
        on_path(&dir, name, &format!("#!/bin/sh\nprintf '%s|' {name} \"$@\"\n"));
    }
    let mut command = Command::new(entrypoint());
    command.args(args.split_whitespace()).env("PATH", path).current_dir(dir.path());
    String::from_utf8(command.output().unwrap().stdout).unwrap()
}

#[test]
fn entrypoint_passes_arguments_to_the_server_or_runs_a_command() {
    for (args, expected) in [
        ("", "redis-server|"),
        ("redis-server", "redis-server|"),
        ("--port 7000", "redis-server|--port|7000|"),
        ("a.conf --port 1", "redis-server|a.conf|--port|1|"),
        ("redis-server --port 1 -", "redis-server|--port|1|-|"),
        ("redis-cli -p 7000", "redis-cli|-p|7000|"),
    ] {
        assert_eq!(entrypoint_command(args), expected, "{args}");
    }
}

/// Starts the server without the entry point, with the Dockerfile's variables and then `env`. The file `a.conf` has the
/// password `file`.
fn start_in_image(args: &str, env: &[(&str, &str)]) -> Server {
    let (dir, mut command) = (TempDir::new(), Command::new(binary()));
    dir.write("a.conf", "requirepass file\ndir .\n");
    let variables = include_str!("../../../Dockerfile").lines().filter_map(|line| line.strip_prefix("ENV "));
    command.envs(variables.filter_map(|variable| variable.split_once('='))).envs(env.iter().copied());
    command.args(args.split_whitespace()).args(["--bind", "127.0.0.1"]).current_dir(dir.path());
    Server::on_port(dir, &mut command, free_port()).unwrap_or_else(|(_, exited)| panic!("{}", exited.output))
}

fn accepts(server: &Server, password: &str) -> bool {
    server.client().call(&["AUTH", password]) == status("OK")
}

#[test]
fn server_in_the_image_puts_redis_args_between_the_file_and_the_options() {
    for (args, redis_args, password) in [
        ("", "--requirepass env", "env"),
        ("a.conf", "--requirepass env", "env"),
        ("a.conf --requirepass option", "--requirepass env", "option"),
        ("", "a.conf --timeout 5", "file"),
        ("", " --timeout 5\n--requirepass\t$(id);`id`*'\"\\ ", "$(id);`id`*'\"\\"),
        ("--rename-command keys k --requirepass env", "--rename-command keys k --requirepass env", "env"),
        ("--save 60 1 --rename-command keys k", "--save \"60 1\" --requirepass env --rename-command keys 'k'", "env"),
        ("a.conf --maxmemory 1gb", "a.conf --maxmemory $LIMIT", "file"),
    ] {
        assert!(accepts(&start_in_image(args, &[("REDIS_ARGS", redis_args)]), password), "{args}: {redis_args}");
    }
}

#[test]
fn redis_args_apply_only_to_a_data_server_in_the_image() {
    let redis_args = ("REDIS_ARGS", "--requirepass env");
    assert!(accepts(&start_in_image("a.conf --sentinel", &[redis_args]), "file"));
    let on_host = [redis_args, ("REDSTART_CONTAINER", "")];
    assert!(accepts(&start_in_image("a.conf", &on_host), "file"));
}

#[test]
fn entrypoint_adds_redis_args_to_options_of_the_same_name() {
    let (dir, mut command) = (TempDir::new(), Command::new(entrypoint()));
    command.env("PATH", on_path(&dir, "id", "#!/bin/sh\necho 1000\n")).env("REDIS_ARGS", "--user a on");
    command.arg(binary()).args(["--user", "b", "on", "--bind", "127.0.0.1"]).current_dir(dir.path());
    let server = Server::on_port(dir, &mut command, free_port()).unwrap_or_else(|(_, end)| panic!("{}", end.output));
    assert_eq!(server.client().call(&["ACL", "USERS"]).list().len(), 3);
}

#[test]
fn redis_data_dir_does_not_move_the_data() {
    let volume = TempDir::new();
    let server = start_in_image("", &[("REDIS_DATA_DIR", volume.path().to_str().unwrap())]);
    assert_eq!(server.client().call(&["SAVE"]), status("OK"));
    assert!(server.dir.join("dump.rdb").exists());
}

/// Starts a server with the Dockerfile's default for protected mode.
fn start_with_image_default(text: &str) -> Server {
    let prefix = format!("ENV {PROTECTED_MODE_DEFAULT}=");
    let value = include_str!("../../../Dockerfile").lines().find_map(|line| line.strip_prefix(&prefix)).unwrap();
    Server::try_start(TempDir::new(), &format!("bind 127.0.0.1\n{text}"), &[(PROTECTED_MODE_DEFAULT, value)])
        .unwrap_or_else(|(_, exited)| panic!("{}", exited.output))
}

#[test]
fn image_turns_protected_mode_off_unless_it_is_configured() {
    assert_eq!(start_with_image_default("").client().config("protected-mode"), "no");
    assert_eq!(start_with_image_default("protected-mode yes\n").client().config("protected-mode"), "yes");
}

#[test]
fn config_rewrite_in_the_image_writes_protected_mode_only_if_it_is_on() {
    let server = start_with_image_default("");
    let mut client = server.client();
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
    assert!(!server.dir.read("redis.conf").contains("protected-mode"));
    assert_eq!(client.call(&["CONFIG", "SET", "protected-mode", "yes"]), status("OK"));
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
    assert!(server.dir.read("redis.conf").contains("protected-mode yes"));
}

#[test]
fn invalid_protected_mode_default_is_refused() {
    let (_, exited) = Server::try_start(TempDir::new(), "", &[(PROTECTED_MODE_DEFAULT, "off\n")]).err().unwrap();
    assert!(exited.output.contains("must be 'yes' or 'no', not 'off\\n'"), "{}", exited.output);
}

#[test]
fn kubernetes_manifest_has_the_settings_of_production_conf() {
    let (_, rest) = include_str!("../../../packaging/kubernetes.yaml").split_once("  production.conf: |\n").unwrap();
    let in_manifest: Vec<&str> = rest.lines().map_while(|line| line.strip_prefix("    ")).collect();
    let lines = include_str!("../../../conf/production.conf").lines();
    let recommended: Vec<&str> = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    assert_eq!(in_manifest, recommended);
}

/// Starts the server by its full path through the entry point, in a mount namespace. `prepare` is a shell command that
/// runs first, and `wrapper` is a command prefix. The `data` subdirectory stands in for `/data`.
fn start_in_namespace(prepare: &str, wrapper: &str) -> Option<Server> {
    let dir = TempDir::new();
    let (server, entrypoint) = (dir.copy_program(&binary()), dir.copy_program(&entrypoint()));
    let path = on_path(&dir, "redis-server", &format!("#!/bin/sh\nexec '{}' \"$@\"\n", server.display()));
    std::fs::create_dir(dir.join("data")).unwrap();
    dir.write("data/of-root", "");
    let script = format!(
        "mount --bind '{0}/data' '{0}/data' && {prepare} && cd '{0}/data' && exec {wrapper} '{1}' \"$@\"",
        dir.path().display(),
        entrypoint.display()
    );
    let possible = Command::new("unshare").args(["-m", "mount", "--bind", "/tmp", "/tmp"]).status();
    if !possible.is_ok_and(|status| status.success()) {
        skip_missing("root, `unshare` or permission to mount");
        return None;
    }
    let mut command = Command::new("unshare");
    command.args(["-m", "sh", "-c", &script, "sh"]).arg(dir.join("bin/redis-server"));
    command.args(["--bind", "127.0.0.1"]).env("PATH", path);
    Some(Server::from_command(dir, &mut command).unwrap_or_else(|(_, exited)| panic!("{}", exited.output)))
}

/// Returns the server's user id according to `/proc`.
fn user(server: &Server) -> u32 {
    server.proc_status("Uid").parse().unwrap()
}

#[test]
fn entrypoint_works_as_any_user_with_a_read_only_root() {
    let read_only = "chown 12345 . data && mount -o remount,bind,ro /";
    let prepare = format!("cd \"$(dirname \"$(command -v redis-server)\")/..\" && {read_only}");
    let Some(mut server) = start_in_namespace(&prepare, "setpriv --reuid 12345 --regid 0 --clear-groups") else {
        return;
    };
    assert_eq!(user(&server), 12345);
    assert_eq!(server.client().call(&["SET", "k", "v"]), status("OK"));
    assert_eq!(server.stop(), Some(0), "a signal reaches the server");
    assert!(server.dir.join("data/dump.rdb").exists());
}

#[test]
fn entrypoint_as_root_chowns_the_data_and_switches_to_user_redis() {
    // Use a copy of `/etc`, so that the users of this machine are not modified.
    let prepare = "cp -a /etc \"$(dirname \"$(command -v redis-server)\")/etc\" && \
        mount --bind \"$(dirname \"$(command -v redis-server)\")/etc\" /etc && { id redis >/dev/null || useradd -r redis; }";
    let Some(mut server) = start_in_namespace(prepare, "") else { return };
    let user = user(&server);
    assert_ne!(user, 0);
    assert_eq!(server.client().call(&["SET", "k", "v"]), status("OK"));
    assert_eq!(server.stop(), Some(0));
    for name in ["data/of-root", "data/dump.rdb"] {
        let owner = std::os::unix::fs::MetadataExt::uid(&server.dir.join(name).metadata().unwrap());
        assert_eq!(owner, user, "{name}");
    }
}

#[test]
fn entrypoint_without_capabilities_stays_root_and_says_so() {
    let Some(mut server) = start_in_namespace("true", "setpriv --bounding-set=-all --inh-caps=-all") else { return };
    assert_eq!(user(&server), 0);
    assert!(server.log().contains("Running as root"), "{}", server.log());
    assert_eq!(server.client().call(&["SET", "k", "v"]), status("OK"));
    assert_eq!(server.stop(), Some(0));
    assert!(server.dir.join("data/dump.rdb").exists());
}
