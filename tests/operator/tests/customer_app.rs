//! The guide "An app for your customers": its commands run as written, and its page in Chromium.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{CodeBlock, Daemon, code_blocks, free_address, program, wait_for};
use tempfile::TempDir;
use test_tools::tool;

use crate::support::{Browser, Page, complained, printed};

const GUIDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/customer-app.md");
const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/customer-app");
/// The ports in the guide and the example. The test replaces them with free ones.
const PORTS: [&str; 6] = ["8080", "8083", "8883", "8884", "9100", "9101"];
const START_LIMIT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "chromium", missing = "mqttjs", missing = "openssl"),
    ignore = "needs chromium, mqttjs and openssl"
)]
async fn a_pump_is_set_and_resold_in_a_browser() -> Result<()> {
    let browser = tokio::task::spawn_blocking(Browser::start).await??;
    let mut reader = Reader::new()?;
    reader.run("certs create")?;
    let node = reader.start("--mqtts")?;
    let is_ready = async || reader.shell("flotilla health").is_ok();
    wait_for(is_ready, START_LIMIT)
        .await
        .with_context(|| node.log())?;
    let pump = reader.start("pump.js")?;
    pump.logged("ready", 1).await?;
    assert!(reader.run("claims add anna")?.contains("anna"));
    let server = reader.start("serve.js")?;
    server.logged("ready", 1).await?;

    let link = reader.run("token.js anna")?;
    let mut anna = open(&browser, &link).await?;
    shows(&mut anna, "reported-target", "20").await?;
    set(&mut anna, "target", "23").await?;
    set(&mut anna, "mode", "eco").await?;
    let trace = trace_id(&mut anna, "request-trace").await?;
    assert_eq!(trace_id(&mut anna, "report-trace").await?, trace);
    let mut second_tab = open(&browser, &link).await?;
    shows(&mut second_tab, "reported-mode", "eco").await?;
    shows(&mut second_tab, "history", "23").await?;
    second_tab.screenshot("customer-app").await?;

    reader.run("claims remove anna")?;
    assert!(reader.run("commands/reset")?.contains("reply: done"));
    let mut ben = open(&browser, &reader.run("claims add ben")?).await?;
    shows(&mut ben, "reported-target", "20").await?;
    shows(&mut ben, "reported-mode", "comfort").await?;
    set(&mut ben, "target", "18").await?;
    // A stream keeps the pump's order, so Anna's values would have come first.
    shows(&mut ben, "history", "18").await?;
    assert!(!text(&mut ben, "history").await?.contains("23"));
    assert_eq!(ben.eval("document.forms[0].mode.value").await?, "");

    anna.bring_to_front().await?;
    anna.fill("target", "28").await?;
    shows(&mut anna, "status", "Not authorized").await?;
    assert_eq!(text(&mut anna, "reported-target").await?, "23");
    assert!(!text(&mut anna, "history").await?.contains("18"));
    for page in [anna, second_tab, ben] {
        assert!(page.complaints.is_empty(), "{:?}", page.complaints);
    }

    reader.run("mktemp")?;
    assert!(reader.blocks.is_empty(), "not run: {:?}", reader.blocks);
    Ok(())
}

#[test]
fn the_code_in_the_guide_is_that_of_the_example() -> Result<()> {
    let unindented = |text: &str| text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let mut example = String::new();
    for file in example_files()? {
        example += &unindented(&std::fs::read_to_string(file)?);
    }
    for block in code_blocks(&std::fs::read_to_string(GUIDE)?) {
        ensure!(
            block.language == "sh" || example.contains(&unindented(&block.text)),
            "the example lacks:\n{}",
            block.text
        );
    }
    Ok(())
}

/// TypeScript looks for modules only in the folders above a program, so this needs a copy.
#[test]
#[cfg_attr(any(missing = "mqttjs", missing = "tsc"), ignore = "needs mqttjs and tsc")]
fn the_example_passes_the_type_check() -> Result<()> {
    let folder = installed_example(str::to_owned)?;
    let output = Command::new(tool("tsc")).current_dir(&folder).output()?;
    ensure!(
        output.status.success(),
        "{}{}",
        printed(&output),
        complained(&output)
    );
    Ok(())
}

/// A reader of the guide, with a copy of the example.
struct Reader {
    folder: TempDir,
    /// The guide's blocks of commands that have not run yet.
    blocks: Vec<CodeBlock>,
    admin: String,
}

impl Reader {
    fn new() -> Result<Self> {
        let mut ports = Vec::new();
        for port in PORTS {
            ports.push((port, free_address()?.port().to_string()));
        }
        let with_free_ports = |text: &str| {
            let replace = |text: String, (port, free): &(&str, String)| text.replace(*port, free);
            ports.iter().fold(text.to_owned(), replace)
        };
        let mut blocks = code_blocks(&with_free_ports(&std::fs::read_to_string(GUIDE)?));
        blocks.retain(|block| block.language == "sh");
        let folder = installed_example(with_free_ports)?;
        // The file of the program under test may have any name.
        std::os::unix::fs::symlink(program()?.canonicalize()?, folder.path().join("flotilla"))?;
        Ok(Self {
            folder,
            blocks,
            admin: with_free_ports("127.0.0.1:9100"),
        })
    }

    /// Runs the next block, which must contain these words. Returns its output.
    fn run(&mut self, words: &str) -> Result<String> {
        let commands = self.next_block(words)?;
        self.shell(&commands)
    }

    /// Starts the next block, a single command that runs in its own terminal.
    fn start(&mut self, words: &str) -> Result<Daemon> {
        let line = self.next_block(words)?;
        let log = self.folder.path().join(format!("{}.log", self.blocks.len()));
        Daemon::start(self.command("bash")?.args(["-c", &format!("exec {line}")]), &log)
    }

    fn next_block(&mut self, words: &str) -> Result<String> {
        ensure!(!self.blocks.is_empty(), "the guide ends before `{words}`");
        let commands = self.blocks.remove(0).text;
        ensure!(commands.contains(words), "expected `{words}` in:\n{commands}");
        Ok(commands)
    }

    fn shell(&self, commands: &str) -> Result<String> {
        let output = self
            .command("timeout")?
            .args(["60", "bash", "-ec", commands])
            .output()?;
        ensure!(
            output.status.success(),
            "{commands}{}{}",
            printed(&output),
            complained(&output)
        );
        Ok(printed(&output))
    }

    /// A command in the example's folder, with `flotilla` in the PATH.
    fn command(&self, name: &str) -> Result<Command> {
        let own = self.folder.path().to_owned();
        let others = std::env::var_os("PATH").context("PATH")?;
        let path = std::env::join_paths(std::iter::once(own).chain(std::env::split_paths(&others)))?;
        let mut command = Command::new(name);
        command.current_dir(&self.folder).env("PATH", path);
        command.env("FLOTILLA_ADMIN", &self.admin);
        command.env("TMPDIR", self.folder.path());
        Ok(command)
    }
}

fn example_files() -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in Path::new(EXAMPLE).read_dir()? {
        files.push(entry?.path());
    }
    files.retain(|path| path.is_file());
    Ok(files)
}

/// An edited copy of the example, as after `npm install`.
fn installed_example(edit: impl Fn(&str) -> String) -> Result<TempDir> {
    let folder = TempDir::with_prefix("customer-app-")?;
    for file in example_files()? {
        let copy = folder.path().join(file.file_name().context("a file has a name")?);
        std::fs::write(copy, edit(&std::fs::read_to_string(&file)?))?;
    }
    let mqttjs = tool("mqttjs");
    let modules = mqttjs.parent().context("MQTT.js is in node_modules")?;
    std::os::unix::fs::symlink(modules, folder.path().join("node_modules"))?;
    Ok(folder)
}

/// Opens the link at the end of a block's output, and waits until the page has subscribed.
async fn open(browser: &Browser, output: &str) -> Result<Page> {
    let mut page = browser.page(600, 480, false).await?;
    page.open(output.lines().last().context("no link was printed")?)
        .await?;
    shows(&mut page, "status", "Connected").await?;
    Ok(page)
}

/// Enters a desired value, and waits until the pump reports it.
async fn set(page: &mut Page, field: &str, value: &str) -> Result<()> {
    page.fill(field, value).await?;
    shows(page, &format!("reported-{field}"), value).await
}

/// Waits until the element with this id contains a text.
async fn shows(page: &mut Page, id: &str, text: &str) -> Result<()> {
    page.wait(&format!(
        "document.getElementById('{id}')?.textContent.includes('{text}')"
    ))
    .await
}

async fn text(page: &mut Page, id: &str) -> Result<String> {
    let text = page
        .eval(&format!("document.getElementById('{id}').textContent"))
        .await?;
    Ok(text.as_str().context("an element has a text")?.to_owned())
}

/// The trace id of the `traceparent` in an element.
async fn trace_id(page: &mut Page, id: &str) -> Result<String> {
    let traceparent = text(page, id).await?;
    let trace = traceparent.split('-').nth(1);
    Ok(trace.with_context(|| format!("{id} has no trace"))?.to_owned())
}
