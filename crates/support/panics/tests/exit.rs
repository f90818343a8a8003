//! Tests which panics end the process. Each test runs itself again as a child process.

use std::process::Command;
use std::{env, thread};

const CHILD: &str = "PANICS_TEST_CHILD";

/// Runs `scenario` in a child process. Returns its exit code and its standard error.
fn run_in_child(scenario: impl FnOnce()) -> (Option<i32>, String) {
    if env::var_os(CHILD).is_some() {
        panics::exit_on_panic();
        scenario();
        std::process::exit(0);
    }
    let test = thread::current().name().unwrap().to_owned();
    let mut child = Command::new(env::current_exe().unwrap());
    let output = child
        .args(["--exact", &test, "--nocapture"])
        .env(CHILD, "1")
        .output()
        .unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

fn run_task(task: impl Future<Output = ()> + Send + 'static) {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(runtime.spawn(task)).ok();
}

#[inline(never)]
fn faulty_function() {
    panic!("broken invariant");
}

fn assert_ends_the_process(scenario: impl FnOnce()) -> String {
    let (code, log) = run_in_child(scenario);
    assert_eq!(code, Some(panics::EXIT_CODE), "{log}");
    for expected in [
        "stopping the process",
        "broken invariant",
        file!(),
        "faulty_function",
    ] {
        assert!(log.contains(expected), "{expected}: {log}");
    }
    log
}

#[test]
fn panic_in_a_task_is_logged_and_ends_the_process() {
    let log = assert_ends_the_process(|| run_task(async { faulty_function() }));
    assert!(log.contains("ERROR"), "{log}");
}

#[test]
fn panic_in_a_thread_is_printed_without_a_log_and_ends_the_process() {
    assert_ends_the_process(|| drop(thread::spawn(faulty_function).join()));
}

#[test]
fn containment_ends_with_its_scope() {
    assert_ends_the_process(|| {
        run_task(async {
            assert!(panics::catch(|| panic!("expected")).is_err());
            panics::contained(|| ());
            faulty_function();
        });
    });
}

#[test]
fn contained_panic_ends_only_its_task() {
    let (code, log) = run_in_child(|| {
        run_task(panics::contained_future(Box::pin(async {
            tokio::task::yield_now().await;
            faulty_function();
        })));
    });
    assert_eq!(code, Some(0), "{log}");
    assert!(
        log.contains("contained panic") && log.contains("broken invariant"),
        "{log}"
    );
}
