//! Controls headless Chromium through the DevTools protocol.
//!
//! Uses a pair of pipes, which needs neither a port nor a WebSocket. Every wait has a limit. A crate for this protocol would
//! lengthen `make test`, which starts no browser: Cargo builds all development dependencies for each test program.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use base64::prelude::{Engine, BASE64_STANDARD};
use serde_json::{json, Value};
use tempfile::TempDir;

use crate::support::wait::{eventually, skip};

/// Time limit for a response of the browser, including its start.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);
/// Time limit for a page to reach an expected state.
pub const PAGE_LIMIT: Duration = Duration::from_secs(40);
const TAB_PRESSES_MAX: usize = 200;
/// Keys with their virtual key code and the text that they produce.
const KEYS: [(&str, u8, &str); 5] =
    [("a", 65, ""), ("Tab", 9, ""), ("Enter", 13, "\r"), ("ArrowRight", 39, ""), ("ArrowDown", 40, "")];
/// Modifier keys in the protocol.
const CONTROL: u8 = 2;
const SHIFT: u8 = 8;
/// Names of the executable in different distributions.
const NAMES: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable"];

pub struct Browser {
    child: Child,
    input: ChildStdin,
    messages: Receiver<Value>,
    session: Option<String>,
    last_id: u64,
    /// Console errors and warnings of the page, and uncaught exceptions.
    pub problems: Vec<String>,
    /// URLs of all requests that the page made.
    pub requested: Vec<String>,
    _profile: TempDir,
}

/// Starts the browser with further flags. Without one on this machine, reports that `test` is skipped.
pub fn start(test: &str, flags: &[&str]) -> Option<Browser> {
    let program = find();
    if program.is_none() {
        skip(test, "no chromium on this machine");
    }
    program.map(|program| Browser::start(&program, flags))
}

fn find() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let places: Vec<PathBuf> = std::env::split_paths(&path).collect();
    NAMES.iter().flat_map(|name| places.iter().map(move |dir| dir.join(name))).find(|file| file.exists())
}

impl Browser {
    fn start(program: &Path, flags: &[&str]) -> Self {
        let profile = tempfile::Builder::new().prefix("vaultdb-test-browser-").tempdir().unwrap();
        // The protocol uses the file descriptors 3 and 4, which a shell can redirect.
        let mut child = Command::new("sh")
            .args(["-c", "exec \"$@\" 3<&0 4>&1 </dev/null >&2", "sh"])
            .arg(program)
            .args(["--headless", "--no-sandbox", "--disable-gpu", "--hide-scrollbars", "--no-first-run"])
            .args(["--disable-dev-shm-usage", "--remote-debugging-pipe"])
            .args(["--disable-background-networking", "--disable-component-update"])
            .args(flags)
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .arg("about:blank")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let input = child.stdin.take().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let (tell, messages) = mpsc::channel();
        thread::spawn(move || {
            let mut message = Vec::new();
            // Ends when the browser exits or the receiver is dropped.
            while output.read_until(0, &mut message).is_ok_and(|count| count > 0) {
                message.pop();
                let parsed = serde_json::from_slice(&message).expect("the protocol is JSON");
                if tell.send(parsed).is_err() {
                    return;
                }
                message.clear();
            }
        });
        let mut browser = Self {
            child,
            input,
            messages,
            session: None,
            last_id: 0,
            problems: Vec::new(),
            requested: Vec::new(),
            _profile: profile,
        };
        let target = browser.call("Target.createTarget", json!({"url": "about:blank"}));
        let attach = json!({"targetId": target["targetId"], "flatten": true});
        let session = browser.call("Target.attachToTarget", attach);
        browser.session = session["sessionId"].as_str().map(str::to_owned);
        for domain in ["Page", "Runtime", "Log", "Network"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser
    }

    fn call(&mut self, method: &str, params: Value) -> Value {
        self.try_call(method, params).unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    /// Sends a command and returns its result; records the events that arrive meanwhile.
    fn try_call(&mut self, method: &str, params: Value) -> Result<Value, String> {
        self.last_id += 1;
        let mut command = json!({"id": self.last_id, "method": method, "params": params});
        if let Some(session) = &self.session {
            command["sessionId"] = json!(session);
        }
        self.input.write_all(format!("{command}\0").as_bytes()).expect("the browser listens");
        let end = Instant::now() + ANSWER_LIMIT;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let message = self.messages.recv_timeout(left).unwrap_or_else(|e| panic!("{method}: {e}"));
            if message["id"] == self.last_id {
                return match message.get("error") {
                    None => Ok(message["result"].clone()),
                    Some(error) => Err(error.to_string()),
                };
            }
            self.note(&message);
        }
    }

    fn note(&mut self, message: &Value) {
        let params = &message["params"];
        match message["method"].as_str().unwrap_or_default() {
            "Runtime.exceptionThrown" => self.problems.push(params["exceptionDetails"].to_string()),
            "Runtime.consoleAPICalled" if params["type"] != "log" => self.problems.push(params.to_string()),
            "Log.entryAdded" if params["entry"]["level"] != "verbose" => {
                self.problems.push(params["entry"].to_string());
            }
            "Network.requestWillBeSent" => {
                self.requested.push(params["request"]["url"].as_str().unwrap_or_default().to_owned());
            }
            _ => {}
        }
    }

    pub fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({ "url": url }));
    }

    /// Runs a script in each page that is opened from now on, before the page's own.
    pub fn prepare_pages(&mut self, script: &str) {
        self.call("Page.addScriptToEvaluateOnNewDocument", json!({ "source": script }));
    }

    /// Evaluates a JavaScript expression.
    pub fn eval(&mut self, expression: &str) -> Value {
        self.try_eval(expression).unwrap_or_else(|error| panic!("{expression}: {error}"))
    }

    /// Fails while the page is being replaced by another.
    fn try_eval(&mut self, expression: &str) -> Result<Value, String> {
        let params = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let result = self.try_call("Runtime.evaluate", params)?;
        assert!(result.get("exceptionDetails").is_none(), "{expression}: {result}");
        Ok(result["result"]["value"].clone())
    }

    /// Waits until the expression is true; on a timeout, panics with the value of `shown`.
    pub fn wait(&mut self, what: &str, expression: &str, shown: &str) {
        eventually(what, PAGE_LIMIT, || match self.try_eval(expression)? {
            Value::Bool(true) => Ok(()),
            other => Err(format!("{other}; {}", self.try_eval(shown)?)),
        });
    }

    /// Sets the size of the viewport, in CSS pixels.
    pub fn size(&mut self, width: u32, height: u32) {
        let metrics =
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 500});
        self.call("Emulation.setDeviceMetricsOverride", metrics);
    }

    /// `light` or `dark`. Disables animations, so that measurements are stable.
    pub fn scheme(&mut self, scheme: &str) {
        let features = json!([
            {"name": "prefers-color-scheme", "value": scheme},
            {"name": "prefers-reduced-motion", "value": "reduce"},
        ]);
        self.call("Emulation.setEmulatedMedia", json!({ "features": features }));
    }

    pub fn time_zone(&mut self, name: &str) {
        self.call("Emulation.setTimezoneOverride", json!({ "timezoneId": name }));
    }

    pub fn allow_clipboard(&mut self) {
        let permissions = ["clipboardReadWrite", "clipboardSanitizedWrite"];
        self.call("Browser.grantPermissions", json!({ "permissions": permissions }));
        self.call("Emulation.setFocusEmulationEnabled", json!({"enabled": true}));
    }

    pub fn text(&mut self, selector: &str) -> String {
        self.eval(&format!("{}.textContent", element(selector))).as_str().unwrap().to_owned()
    }

    /// Waits until the element is visible and contains the text.
    pub fn wait_text(&mut self, selector: &str, text: &str) {
        let element = element(selector);
        let shows =
            format!("{element}?.checkVisibility() && {element}.textContent.includes({})", json!(text));
        self.wait(&format!("{selector} shows {text:?}"), &shows, "document.body?.innerText.slice(0, 1500)");
    }

    pub fn press(&mut self, key: &str) {
        self.press_with(0, key);
    }

    fn press_with(&mut self, modifiers: u8, key: &str) {
        let (_, code, text) = KEYS.iter().find(|(name, ..)| *name == key).expect("a key of KEYS");
        for (kind, text) in [("keyDown", *text), ("keyUp", "")] {
            let event = json!({"type": kind, "key": key, "text": text,
                "windowsVirtualKeyCode": code, "modifiers": modifiers});
            self.call("Input.dispatchKeyEvent", event);
        }
    }

    /// Waits for the element, and moves the focus to it with Tab or Shift+Tab.
    pub fn tab_to(&mut self, selector: &str) {
        self.wait_text(selector, "");
        let position = format!("document.activeElement.compareDocumentPosition({})", element(selector));
        let is_before = format!("{position} ? Boolean({position} & Node.DOCUMENT_POSITION_PRECEDING) : null");
        for _ in 0..TAB_PRESSES_MAX {
            let Some(is_before) = self.eval(&is_before).as_bool() else { return };
            self.press_with(if is_before { SHIFT } else { 0 }, "Tab");
        }
        panic!("the Tab key does not reach {selector}");
    }

    /// Uses a button or a link by keyboard.
    pub fn activate(&mut self, selector: &str) {
        self.tab_to(selector);
        self.press("Enter");
    }

    /// Waits for the element, and moves the mouse to its center.
    pub fn point_at(&mut self, selector: &str) {
        self.use_mouse(selector, &["mouseMoved"]);
    }

    pub fn click(&mut self, selector: &str) {
        self.use_mouse(selector, &["mousePressed", "mouseReleased"]);
    }

    fn use_mouse(&mut self, selector: &str, kinds: &[&str]) {
        self.wait_text(selector, "");
        let element = element(selector);
        let area = self.eval(&format!(
            "{element}.scrollIntoView({{block: 'nearest'}}); {element}.getBoundingClientRect().toJSON()"
        ));
        let center =
            |start: &str, end: &str| area[start].as_f64().unwrap().midpoint(area[end].as_f64().unwrap());
        for kind in kinds {
            let event = json!({"type": kind, "x": center("left", "right"), "y": center("top", "bottom"),
                "button": if *kind == "mouseMoved" { "none" } else { "left" }, "clickCount": 1});
            self.call("Input.dispatchMouseEvent", event);
        }
    }

    /// Returns once the new document is there.
    pub fn reload(&mut self) {
        self.eval("window.isOld = true");
        self.call("Page.reload", json!({}));
        self.wait(
            "the page is loaded again",
            "!window.isOld && document.readyState === 'complete'",
            "location.href",
        );
    }

    pub fn type_text(&mut self, text: &str) {
        self.call("Input.insertText", json!({ "text": text }));
    }

    /// Types over the content of the focused field.
    pub fn replace_text(&mut self, text: &str) {
        self.press_with(CONTROL, "a");
        self.type_text(text);
    }

    /// The top of the page as PNG, with the width of the viewport.
    pub fn screenshot(&mut self, width: u32, height: u32) -> Vec<u8> {
        let clip = json!({"x": 0, "y": 0, "width": width, "height": height, "scale": 1});
        let params = json!({"format": "png", "clip": clip, "captureBeyondViewport": true});
        let shot = self.call("Page.captureScreenshot", params);
        BASE64_STANDARD.decode(shot["data"].as_str().unwrap()).unwrap()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // These fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn element(selector: &str) -> String {
    format!("document.querySelector({})", json!(selector))
}
