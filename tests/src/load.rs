//! Steady HTTP load from Python's `http.client`: one keep-alive connection per target, GETs and POSTs, no retries.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdout, Stdio};

use crate::command::{Running, python};
use crate::hosts::Hosts;

/// Clients that run until dropped.
pub struct Load {
    process: Running,
    reports: BufReader<ChildStdout>,
}

impl Load {
    /// Starts a client on `host` for each target, `ADDRESS:PORT` or `ADDRESS:PORT=HOST-HEADER`. All must already be
    /// serving.
    #[track_caller]
    pub fn start(hosts: &Hosts, host: u8, targets: &[&str]) -> Load {
        let mut command = hosts.command(host, python());
        command.args(["-c", include_str!("../python/load.py")]).args(targets);
        let mut process =
            Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("Python starts"));
        let reports = BufReader::new(process.0.stdout.take().expect("standard output is piped"));
        let mut load = Load { process, reports };
        load.assert_no_failures("the start");
        load
    }

    /// Waits until each client has finished ten more requests, and returns the failures since the last call.
    pub fn failures(&mut self) -> Vec<String> {
        writeln!(self.process.0.stdin.as_mut().expect("standard input is piped")).expect("the clients run");
        let mut line = String::new();
        self.reports.read_line(&mut line).expect("the clients report");
        serde_json::from_str(&line).expect("the report is a list of failures")
    }

    /// Asserts that [`Load::failures`] is empty.
    #[track_caller]
    pub fn assert_no_failures(&mut self, during: &str) {
        let failures = self.failures();
        let first = &failures[..failures.len().min(10)];
        assert!(failures.is_empty(), "{} requests failed during {during}: {first:#?}", failures.len());
    }
}
