//! Drives headless Chromium through the DevTools protocol, over a socket pair.

use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, geteuid};
use serde_json::{Value, json};

use crate::harness::{TEST_TIMEOUT, TempDir, poll_until, skip_missing};

const FLAGS: &str = "--headless --remote-debugging-pipe --window-size=1400,2000 --disable-gpu --disable-quic \
    --disable-dev-shm-usage --no-first-run --disable-background-networking --disable-component-update --disable-sync";

pub struct Browser {
    process: Child,
    pipe: BufReader<UnixStream>,
    last_id: u64,
    /// The DevTools session of the only tab.
    session: Option<Value>,
    /// The uncaught exceptions and the violations of the Content-Security-Policy so far.
    pub errors: Vec<String>,
    dir: TempDir,
}

impl Browser {
    /// Starts Chromium with an empty tab. If it is not on the PATH, reports the skip and returns `None`.
    pub fn start() -> Option<Browser> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let Some(program) = std::env::split_paths(&path).map(|dir| dir.join("chromium")).find(|file| file.is_file())
        else {
            skip_missing("Chromium");
            return None;
        };
        let (dir, (ours, theirs)) = (TempDir::new(), UnixStream::pair().unwrap());
        ours.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        // Chromium reads commands from descriptor 3 and writes replies to descriptor 4.
        let process = Command::new("sh")
            .args(["-c", "exec \"$@\" 3<&0 4<&0 </dev/null >log 2>&1", "sh"])
            .arg(program)
            .args(FLAGS.split_ascii_whitespace())
            .arg(format!("--user-data-dir={}", dir.join("profile").display()))
            .args(geteuid().is_root().then_some("--no-sandbox"))
            .current_dir(dir.path())
            .envs([("HOME", dir.path()), ("TMPDIR", dir.path())])
            .stdin(OwnedFd::from(theirs))
            .process_group(0)
            .spawn()
            .unwrap();
        let mut browser =
            Browser { process, pipe: BufReader::new(ours), last_id: 0, session: None, errors: Vec::new(), dir };
        let tab = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let attached = browser.call("Target.attachToTarget", json!({ "targetId": tab["targetId"], "flatten": true }));
        browser.session = Some(attached["sessionId"].clone());
        browser.call("Runtime.enable", json!({}));
        browser.call("Log.enable", json!({}));
        Some(browser)
    }

    /// Sends a DevTools command and returns its result, which is null after an error.
    fn call(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        let mut request = json!({ "id": self.last_id, "method": method, "params": params });
        if let Some(session) = &self.session {
            request["sessionId"] = session.clone();
        }
        self.pipe.get_mut().write_all(format!("{request}\0").as_bytes()).unwrap();
        loop {
            let mut bytes = Vec::new();
            let read = self.pipe.read_until(0, &mut bytes);
            assert_eq!(bytes.pop(), Some(0), "no reply to {method}: {read:?}\n{}", self.dir.read("log"));
            let message: Value = serde_json::from_slice(&bytes).unwrap();
            if message["id"] == self.last_id {
                return message["result"].clone();
            }
            if message["method"] == "Runtime.exceptionThrown" || message["params"]["entry"]["source"] == "security" {
                self.errors.push(message["params"].to_string());
            }
        }
    }

    pub fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({ "url": url }));
    }

    pub fn set_width(&mut self, width: u32) {
        let metrics = json!({ "width": width, "height": 2000, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", metrics);
    }

    /// Returns the value of a JavaScript expression, or null if it throws an exception.
    pub fn eval(&mut self, expression: &str) -> Value {
        self.call("Runtime.evaluate", json!({ "expression": expression, "returnByValue": true }))["result"]["value"]
            .clone()
    }

    /// Returns the text of the visible elements that match `selector`, with single spaces between the words.
    pub fn text(&mut self, selector: &str) -> String {
        let visible = format!("[...document.querySelectorAll({})].filter(e => e.checkVisibility())", json!(selector));
        let text = self.eval(&format!("{visible}.map(e => e.innerText).join(' ')"));
        text.as_str().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[track_caller]
    pub fn wait_for(&mut self, selector: &str, words: &str) {
        let is_shown = poll_until(TEST_TIMEOUT, || self.text(selector).contains(words));
        assert!(is_shown, "no {words:?} in {selector}; the page shows: {}\n{:?}", self.text("body"), self.errors);
    }

    /// Moves the mouse into the first element that matches `selector`, to `inset` pixels from its right edge.
    pub fn hover(&mut self, selector: &str, inset: f64) {
        let rect = self.eval(&format!("document.querySelector({}).getBoundingClientRect().toJSON()", json!(selector)));
        let [right, top, bottom] = ["right", "top", "bottom"].map(|side| rect[side].as_f64().unwrap());
        self.call(
            "Input.dispatchMouseEvent",
            json!({ "type": "mouseMoved", "x": right - inset, "y": (top + bottom) / 2.0 }),
        );
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.process.id() as i32), Signal::SIGKILL);
        let _ = self.process.wait();
    }
}
