//! Controls headless Chromium with Playwright. Each call goes through a pipe to browser.py, and has a time limit.
//!
//! A driver in Rust would lengthen `make test`, which starts no browser: Cargo builds all development dependencies for each test program.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::sync::LazyLock;
use std::thread;
use std::time::Duration;

use base64::prelude::{Engine, BASE64_STANDARD};
use serde::Deserialize;
use serde_json::{json, Value};

use crate::support::wait::{can_run, eventually, skip};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const PLAYWRIGHT: &str = "playwright==1.66.1";
/// Time limit for a response of the browser, including its start.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);
/// Time limit for a page to reach an expected state.
pub const PAGE_LIMIT: Duration = Duration::from_secs(40);
const TAB_PRESSES_MAX: usize = 200;
/// Names under example.com lead to this machine, for pages of other origins. No other name but localhost resolves, because Chromium
/// looks for updates even with the flags that turn them off.
const RESOLVER_RULES: &str = "--host-resolver-rules=MAP *.example.com 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1";
/// Names of the executable in different distributions.
const NAMES: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable"];

/// The Python that has Playwright. The first test installs it, while the others wait.
static PYTHON: LazyLock<PathBuf> = LazyLock::new(|| {
    let installer = Path::new(ROOT).join("scripts/python-tool.sh");
    let installed = Command::new(installer).arg(PLAYWRIGHT).output().unwrap();
    assert!(installed.status.success(), "{}", String::from_utf8_lossy(&installed.stderr));
    Path::new(String::from_utf8(installed.stdout).unwrap().trim()).join("python")
});

pub struct Browser {
    child: Child,
    input: ChildStdin,
    responses: Receiver<String>,
    /// Console errors and warnings of the page, and uncaught exceptions.
    pub problems: Vec<String>,
    /// URLs of all requests that the page made.
    pub requested: Vec<String>,
}

/// One line of the output of browser.py.
#[derive(Deserialize)]
struct Response {
    outcome: Result<Value, String>,
    problems: Vec<String>,
    requested: Vec<String>,
}

/// Starts the browser with further flags. If it is not installed, reports that `test` is skipped.
pub fn start(test: &str, flags: &[&str]) -> Option<Browser> {
    let Some(program) = find() else {
        skip(test, "no chromium on this machine");
        return None;
    };
    can_run(&["python3"]).then(|| Browser::start(&program, flags))
}

fn find() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let places: Vec<PathBuf> = std::env::split_paths(&path).collect();
    NAMES.iter().flat_map(|name| places.iter().map(move |dir| dir.join(name))).find(|file| file.exists())
}

impl Browser {
    fn start(program: &Path, flags: &[&str]) -> Self {
        let mut child = Command::new(&*PYTHON)
            .arg(Path::new(ROOT).join("tests/cluster/support/process/browser.py"))
            .arg(program)
            .args(["--disable-gpu", "--no-proxy-server", RESOLVER_RULES])
            .args(flags)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let input = child.stdin.take().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        // A read from a pipe has no time limit, so a thread does it.
        let (sender, responses) = mpsc::sync_channel(1);
        thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        let mut browser = Self { child, input, responses, problems: Vec::new(), requested: Vec::new() };
        // The first response shows that the browser has started.
        browser.open("about:blank");
        browser
    }

    fn call(&mut self, method: &str, arguments: Value) -> Value {
        self.try_call(method, arguments).unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    fn try_call(&mut self, method: &str, arguments: Value) -> Result<Value, String> {
        let call = json!({"method": method, "arguments": arguments});
        self.input.write_all(format!("{call}\n").as_bytes()).expect("browser.py listens");
        let line =
            self.responses.recv_timeout(ANSWER_LIMIT).unwrap_or_else(|error| panic!("{call}: {error}"));
        let response: Response =
            serde_json::from_str(&line).unwrap_or_else(|error| panic!("{line}: {error}"));
        self.problems.extend(response.problems);
        self.requested.extend(response.requested);
        response.outcome
    }

    /// Sends a command of the DevTools protocol. Playwright's own methods cannot change the device or the time zone of an open page.
    fn call_devtools(&mut self, method: &str, params: Value) -> Value {
        self.call("devtools.send", json!({"method": method, "params": params}))
    }

    /// Returns once the page is loaded.
    pub fn open(&mut self, url: &str) {
        self.call("page.goto", json!({ "url": url }));
    }

    /// Runs a script in each page that is opened from now on, before the page's own.
    pub fn prepare_pages(&mut self, script: &str) {
        self.call("page.add_init_script", json!({ "script": script }));
    }

    /// Evaluates a JavaScript expression. If its value is a function, that is called.
    pub fn eval(&mut self, expression: &str) -> Value {
        self.try_eval(expression).unwrap_or_else(|error| panic!("{expression}: {error}"))
    }

    /// Fails if the expression throws, or while the page is being replaced by another.
    fn try_eval(&mut self, expression: &str) -> Result<Value, String> {
        self.try_call("page.evaluate", json!({ "expression": expression }))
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
        self.call_devtools("Emulation.setDeviceMetricsOverride", metrics);
    }

    /// `light` or `dark`. Disables animations, so that measurements are stable.
    pub fn scheme(&mut self, scheme: &str) {
        self.call("page.emulate_media", json!({"color_scheme": scheme, "reduced_motion": "reduce"}));
    }

    pub fn time_zone(&mut self, name: &str) {
        self.call_devtools("Emulation.setTimezoneOverride", json!({ "timezoneId": name }));
    }

    pub fn allow_clipboard(&mut self) {
        let permissions = ["clipboard-read", "clipboard-write"];
        self.call("page.context.grant_permissions", json!({ "permissions": permissions }));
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
        self.call("page.keyboard.press", json!({ "key": key }));
    }

    /// Waits for the element, and moves the focus to it with Tab or Shift+Tab.
    pub fn tab_to(&mut self, selector: &str) {
        self.wait_text(selector, "");
        let position = format!("document.activeElement.compareDocumentPosition({})", element(selector));
        let is_before = format!("{position} ? Boolean({position} & Node.DOCUMENT_POSITION_PRECEDING) : null");
        for _ in 0..TAB_PRESSES_MAX {
            let Some(is_before) = self.eval(&is_before).as_bool() else { return };
            self.press(if is_before { "Shift+Tab" } else { "Tab" });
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
        self.call("page.hover", json!({ "selector": selector }));
    }

    pub fn click(&mut self, selector: &str) {
        self.call("page.click", json!({ "selector": selector }));
    }

    /// Returns once the new document is there.
    pub fn reload(&mut self) {
        self.call("page.reload", json!({}));
    }

    pub fn type_text(&mut self, text: &str) {
        self.call("page.keyboard.insert_text", json!({ "text": text }));
    }

    /// Types over the content of the focused field.
    pub fn replace_text(&mut self, text: &str) {
        self.press("ControlOrMeta+a");
        self.type_text(text);
    }

    /// The top of the page as PNG, with the width of the viewport.
    pub fn screenshot(&mut self, width: u32, height: u32) -> Vec<u8> {
        let clip = json!({"x": 0, "y": 0, "width": width, "height": height, "scale": 1});
        let params = json!({"format": "png", "clip": clip, "captureBeyondViewport": true});
        // Playwright's own screenshots do not know the viewport that `size` has set.
        let shot = self.call_devtools("Page.captureScreenshot", params);
        BASE64_STANDARD.decode(shot["data"].as_str().unwrap()).unwrap()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Playwright closes the browser and removes its profile when browser.py has gone.
        // Both calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn element(selector: &str) -> String {
    format!("document.querySelector({})", json!(selector))
}
