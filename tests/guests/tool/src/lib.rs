//! A command that does as its arguments say: what tests of the runtime ask it for.
mod network;

use std::io::Write as _;

struct Tool;
wasip2::cli::command::export!(Tool);

impl wasip2::exports::cli::run::Guest for Tool {
    fn run() -> Result<(), ()> {
        let args: Vec<String> = std::env::args().collect();
        let words: Vec<&str> = args.iter().skip(1).map(String::as_str).collect();
        match words[..] {
            // As `main` that returns an error.
            ["fail"] => return Err(()),
            ["exit", code] => wasip2::cli::exit::exit_with_code(code.parse().expect("a number")),
            ["args", ..] => println!("{args:?}"),
            ["env"] => std::env::vars().for_each(|(name, value)| println!("{name}={value}")),
            ["spin"] => loop {
                std::hint::black_box(());
            },
            // How far it gets in so many seconds.
            ["count", seconds] => println!("{}", count(seconds.parse().expect("a number"))),
            ["sleep"] => std::thread::sleep(std::time::Duration::from_secs(3600)),
            ["trap"] => panic!("as asked"),
            ["hog"] => {
                let mut kept = Vec::new();
                loop {
                    kept.push(std::hint::black_box(vec![1u8; 1 << 20]));
                }
            }
            // Takes what it gets, and fails with a code of its own.
            ["hog-gently"] => {
                let mut kept = Vec::<Vec<u8>>::new();
                loop {
                    let mut more = Vec::new();
                    if more.try_reserve_exact(1 << 20).is_err() {
                        kept.clear();
                        eprintln!("enough");
                        wasip2::cli::exit::exit_with_code(9);
                    }
                    kept.push(more);
                }
            }
            ["flood", lines] => {
                for i in 0..lines.parse().expect("a number") {
                    println!("line {i}");
                }
            }
            ["stdin"] => println!("{:?}", std::io::read_to_string(std::io::stdin())),
            ["cat", path] => match std::fs::read_to_string(path) {
                Ok(text) => print!("{text}"),
                Err(error) => println!("{error}"),
            },
            ["write", path] => println!("{:?}", std::fs::write(path, "written\n").map_err(|e| e.kind())),
            ["list", path] => match std::fs::read_dir(path) {
                Ok(dir) => {
                    let mut names: Vec<_> = dir.flatten().map(|entry| entry.file_name()).collect();
                    names.sort();
                    println!("{names:?}");
                }
                Err(error) => println!("{:?}", error.kind()),
            },
            ["lookup", name] => println!("{}", network::lookup(name)),
            // Sends a line to a name or address and port, and shows the line that comes back.
            ["ask", target, line] => println!("{}", network::ask(target, line).unwrap_or_else(|error| error)),
            // Listens, and answers each line of one client after the other by itself.
            ["echo", addr] => println!("{}", network::echo(addr)),
            // The same with datagrams.
            ["tell", target, text] => {
                println!("{}", network::tell(target, text).unwrap_or_else(|error| error))
            }
            ["talk", target] => println!("{}", network::talk(target).unwrap_or_else(|error| error)),
            ["answer", addr] => println!("{}", network::answer(addr)),
            // Makes as many sockets as it can get.
            ["sockets"] => println!("{}", network::sockets()),
            _ => println!("nothing to do"),
        }
        std::io::stdout().flush().map_err(|_| ())
    }
}

fn count(seconds: u64) -> u64 {
    let begun = std::time::Instant::now();
    let mut turns = 0;
    while begun.elapsed().as_secs() < seconds {
        for turn in 0..10_000_u64 {
            std::hint::black_box(turn);
        }
        turns += 1;
    }
    turns
}
