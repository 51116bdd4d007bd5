//! Writes a file in the cluster that the first argument names, and prints it.

use std::io::{self, Write as _};

#[tokio::main]
async fn main() -> io::Result<()> {
    let client = client::Client::open(std::env::args_os().nth(1).unwrap_or_default()).await?;
    client.create_dir_all("/greetings").await?;
    client.write("/greetings/hello.txt", "Hello, Plumeria!\n").await?;
    io::stdout().write_all(&client.read("/greetings/hello.txt").await?)?;
    client.close().await
}
