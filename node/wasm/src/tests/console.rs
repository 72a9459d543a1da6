//! Tests of attaching clients to commands.

use futures::StreamExt as _;
use isopod_node_pod::console::{Program, StreamOptions};
use isopod_node_pod::logs::Stream;

use super::*;

/// Attaches a client to a command that reads all its input and prints it.
async fn reader(standard: StdioOptions, query: &str) -> (Node, Container, Program) {
    let node = Node::new();
    let container = node
        .start("tool", |spec| {
            spec.args = vec!["stdin".into()];
            spec.standard = standard;
        })
        .await;
    let program = container.console().attach(&StreamOptions::from_query(query).unwrap());
    (node, container, program)
}

/// All output that the client receives until the command exits.
async fn received(program: &mut Program) -> String {
    let pieces = program.output.by_ref().map(|piece| {
        let (stream, bytes) = piece.unwrap();
        assert_eq!(stream, Stream::Stdout);
        bytes
    });
    let pieces = tokio::time::timeout(DEADLINE, pieces.collect::<Vec<_>>()).await.expect("the command ends");
    String::from_utf8(pieces.concat()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_hears_its_client_until_that_has_said_all() {
    let once = StdioOptions { stdin: Stdin::Once, tty: false };
    let (node, container, mut client) = reader(once, "stdin=1").await;
    client.input.write("a line\nand ".into()).await;
    client.input.write("more".into()).await;
    client.input.end().await;
    assert_eq!(received(&mut client).await, "Ok(\"a line\\nand more\")\n");
    assert_eq!(end(&container).await.0, 0);
    assert_eq!(node.log().await, "Ok(\"a line\\nand more\")\n", "the log has it too");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_input_that_stays_open_takes_one_client_after_the_other() {
    let open = StdioOptions { stdin: Stdin::Open, tty: true };
    let (_node, container, mut first) = reader(open, "stdin=1").await;
    first.input.write("one ".into()).await;
    first.input.end().await;
    drop(first);
    let mut second = container.console().attach(&StreamOptions::from_query("stdin=1&tty=1").unwrap());
    // Type, correct a character, and end with Ctrl-D.
    second.input.write("twi\x7fo\r\x04".into()).await;
    assert_eq!(received(&mut second).await, "twi\x08 \x08o\r\nOk(\"one two\\n\")\r\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ctrl_c_ends_a_command_as_it_ends_a_process() {
    let open = StdioOptions { stdin: Stdin::Open, tty: true };
    let (_node, container, mut client) = reader(open, "stdin=1&tty=1").await;
    client.input.write("wait\x03".into()).await;
    assert_eq!(received(&mut client).await, "wait^C\r\n");
    assert_eq!(end(&container).await, (130, Reason::Error, String::new()));
}
