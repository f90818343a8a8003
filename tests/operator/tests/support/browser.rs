//! Headless Chromium, controlled by the DevTools protocol: opens pages, runs scripts, and records
//! errors.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tempfile::TempDir;
use test_tools::tool;
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;

const LIMIT: Duration = Duration::from_secs(60);
/// Chromium's errors for an expression whose document is replaced before it has a value.
const NAVIGATION_ERRORS: [&str; 2] = ["Inspected target navigated", "Execution context was destroyed"];

/// A running browser. It ends with this value.
pub(crate) struct Browser {
    process: Child,
    address: SocketAddr,
    _profile: TempDir,
}

/// A page in the browser.
pub(crate) struct Page {
    socket: WebSocketStream<TcpStream>,
    next: u64,
    /// Exceptions and errors from the console.
    pub(crate) complaints: Vec<String>,
}

impl Browser {
    /// Starts Chromium.
    pub(crate) fn start() -> Result<Self> {
        let profile = TempDir::with_prefix("flotilla-browser-")?;
        let mut process = Command::new(tool("chromium"))
            .args([
                "--headless=new",
                "--disable-gpu",
                "--hide-scrollbars",
                // Browsers treat `localhost` as secure, and nodes as local. This name is neither.
                "--host-resolver-rules=MAP dashboard.test 127.0.0.1",
                "--ignore-certificate-errors",
                "--remote-debugging-port=0",
            ])
            // Chromium's sandbox does not work for root, and tests may run as root. Only the node's
            // own pages are opened.
            .arg("--no-sandbox")
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .arg("about:blank")
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let lines = BufReader::new(process.stderr.take().context("stderr is a pipe")?).lines();
        let found = lines.map_while(Result::ok).find_map(|line| {
            let url = line.strip_prefix("DevTools listening on ws://")?;
            url.split('/').next()?.parse().ok()
        });
        let Some(address) = found else {
            let _ = process.kill();
            bail!("Chromium ended before it listened");
        };
        Ok(Self {
            process,
            address,
            _profile: profile,
        })
    }

    /// Opens an empty page of this size in points, with the light or the dark color scheme.
    pub(crate) async fn page(&self, width: u32, height: u32, dark: bool) -> Result<Page> {
        let target = self.new_target()?;
        let url = target["webSocketDebuggerUrl"]
            .as_str()
            .context("a page has an address")?
            .to_owned();
        let stream = TcpStream::connect(self.address).await?;
        let (socket, _) = tokio_tungstenite::client_async(url, stream).await?;
        let mut page = Page {
            socket,
            next: 0,
            complaints: Vec::new(),
        };
        for domain in ["Page", "Runtime", "Log"] {
            page.call(&format!("{domain}.enable"), json!({})).await?;
        }
        let size = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 500});
        page.call("Emulation.setDeviceMetricsOverride", size).await?;
        let scheme = if dark { "dark" } else { "light" };
        let media = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        page.call("Emulation.setEmulatedMedia", media).await?;
        Ok(page)
    }

    fn new_target(&self) -> Result<Value> {
        let (_, body) = test_tools::http::open(self.address, "PUT /json/new?about:blank", &[], "")?;
        Ok(serde_json::from_reader(body)?)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Page {
    async fn call(&mut self, method: &str, parameters: Value) -> Result<Value> {
        self.next += 1;
        let id = self.next;
        let request = json!({"id": id, "method": method, "params": parameters}).to_string();
        self.socket.send(Message::text(request)).await?;
        let answered = async {
            loop {
                let Message::Text(text) = self
                    .socket
                    .next()
                    .await
                    .context("the browser closed the connection")??
                else {
                    continue;
                };
                let message: Value = serde_json::from_str(&text)?;
                if message["id"] == id {
                    anyhow::ensure!(message["error"].is_null(), "{method}: {}", message["error"]);
                    return Ok(message["result"].clone());
                }
                self.complaints.extend(complaint(&message));
            }
        };
        tokio::time::timeout(LIMIT, answered)
            .await
            .with_context(|| method.to_owned())?
    }

    /// Makes this the visible page. The dashboard refreshes no other.
    pub(crate) async fn bring_to_front(&mut self) -> Result<()> {
        self.call("Page.bringToFront", json!({})).await.map(drop)
    }

    /// Opens a URL.
    pub(crate) async fn open(&mut self, url: &str) -> Result<()> {
        self.call("Page.navigate", json!({"url": url})).await.map(drop)
    }

    /// Evaluates an expression, which may be a promise.
    pub(crate) async fn eval(&mut self, expression: &str) -> Result<Value> {
        let asked = json!({"expression": expression, "awaitPromise": true, "returnByValue": true});
        let answer = self.call("Runtime.evaluate", asked).await?;
        anyhow::ensure!(
            answer["exceptionDetails"].is_null(),
            "{expression}: {}",
            answer["exceptionDetails"]
        );
        Ok(answer["result"]["value"].clone())
    }

    /// Whether an expression is true. It is not if the page loads another document meanwhile.
    async fn holds(&mut self, expression: &str) -> Result<bool> {
        match self.eval(expression).await {
            Ok(value) => Ok(value == true),
            Err(error)
                if NAVIGATION_ERRORS
                    .iter()
                    .any(|text| error.to_string().contains(text)) =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Waits until an expression is true, in this document or in one that replaces it.
    pub(crate) async fn wait(&mut self, expression: &str) -> Result<()> {
        let deadline = tokio::time::Instant::now() + LIMIT;
        while !self.holds(expression).await? {
            if tokio::time::Instant::now() > deadline {
                let text = self.eval("document.body.innerText").await?;
                bail!("never true: {expression}\n{:?}\n{text}", self.complaints);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Waits until a text is visible.
    pub(crate) async fn expect(&mut self, text: &str) -> Result<()> {
        self.wait(&format!("document.body?.innerText.includes({})", json!(text)))
            .await
    }

    /// Waits for a visible button or link with this label, and clicks it.
    pub(crate) async fn click(&mut self, label: &str) -> Result<()> {
        let has_label = format!("(element.ariaLabel ?? element.textContent) === {}", json!(label));
        self.operate(&has_label, "element.click()").await
    }

    /// Waits for a visible field with this name, and enters a value.
    pub(crate) async fn fill(&mut self, name: &str, value: &str) -> Result<()> {
        self.change(name, &format!("element.value = {}", json!(value)))
            .await
    }

    /// Ticks a checkbox.
    pub(crate) async fn tick(&mut self, name: &str) -> Result<()> {
        self.change(name, "element.checked = true").await
    }

    /// Chooses a file with this name and content in the field `file`.
    pub(crate) async fn choose_file(&mut self, name: &str, content: &[u8]) -> Result<()> {
        let file = format!("new File([new Uint8Array({content:?})], {})", json!(name));
        let choose =
            format!("const list = new DataTransfer(); list.items.add({file}); element.files = list.files");
        self.change("file", &choose).await
    }

    /// Submits the open dialog with this button, and waits until it has closed.
    pub(crate) async fn submit(&mut self, label: &str) -> Result<()> {
        self.wait("document.querySelector('dialog') !== null").await?;
        self.click(label).await?;
        self.wait("document.querySelector('dialog') === null").await
    }

    /// Saves a picture of the whole page in the folder `screenshots` of Cargo's temporary
    /// directory, for people to look at.
    pub(crate) async fn screenshot(&mut self, name: &str) -> Result<()> {
        let whole = json!({"captureBeyondViewport": true});
        let picture = self.call("Page.captureScreenshot", whole).await?;
        let png = BASE64_STANDARD.decode(picture["data"].as_str().context("a picture")?)?;
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("screenshots");
        std::fs::create_dir_all(&folder)?;
        Ok(std::fs::write(folder.join(format!("{name}.png")), png)?)
    }

    /// Saves further downloads in this folder.
    pub(crate) async fn download_to(&mut self, folder: &Path) -> Result<()> {
        let behavior = json!({"behavior": "allow", "downloadPath": folder});
        self.call("Browser.setDownloadBehavior", behavior).await.map(drop)
    }

    async fn change(&mut self, name: &str, statement: &str) -> Result<()> {
        let notify =
            "for (const type of ['input', 'change']) element.dispatchEvent(new Event(type, {bubbles: true}))";
        let has_name = format!("element.name === {}", json!(name));
        self.operate(&has_name, &format!("{statement}; {notify}")).await
    }

    /// Runs a statement on the first control that fulfils a condition, and that a user could reach.
    async fn operate(&mut self, condition: &str, statement: &str) -> Result<()> {
        let script = format!(
            "{{
                const scope = document.querySelector('dialog[open]') ?? document;
                const element = [...scope.querySelectorAll('a, :enabled')]
                    .find((element) => element.checkVisibility() && {condition});
                if (element) {{ {statement} }}
                element !== undefined
            }}"
        );
        self.wait(&script).await
    }
}

fn complaint(message: &Value) -> Option<String> {
    let parameters = &message["params"];
    match message["method"].as_str()? {
        "Runtime.exceptionThrown" => Some(parameters["exceptionDetails"].to_string()),
        "Log.entryAdded" if parameters["entry"]["level"] == "error" => Some(parameters["entry"].to_string()),
        _ => None,
    }
}
