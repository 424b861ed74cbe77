"""Completes the fragments of the manual to programs, and compiles those in Rust as one."""

import os
import subprocess
import sys
from pathlib import Path

PYTHON_CONTEXT = """\
import os, ssl, uuid
from datetime import timedelta
import coronet
from coronet import CoronetError, Mutation

client = coronet.Client("127.0.0.1:4720")
password = os.environ["SHOP_PASSWORD"]

def apply(key, siblings):
    print(key.decode(), siblings[0].value.decode(), flush=True)
"""

RUST_CONTEXT = """\
use coronet_net::Mutation;
use coronet_net::client::{Client, ClientError, FeedStart, RequestOptions, Sibling};

fn take_one(stock: Option<&[u8]>) -> Vec<u8> {
    stock.map_or(Vec::new(), |items| items[1..].to_vec())
}

fn apply(key: &[u8], siblings: &[Sibling]) {
    println!("{} {}", key.escape_ascii(), siblings[0].value.escape_ascii());
}

fn store(_position: &[u8]) {}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect("127.0.0.1:4720").await?;
    let (token, password) = ([7; 16], std::env::var("SHOP_PASSWORD")?);
FRAGMENT
    Ok(())
}
"""


def complete_python(code: str) -> str:
    """A block with imports gets no context, so that it fails if it lacks one."""
    return code if code.startswith(("import ", "from ")) else PYTHON_CONTEXT + code


def complete_rust(code: str) -> str:
    return code if "fn main(" in code else RUST_CONTEXT.replace("FRAGMENT", code)


def find_libraries(build: Path) -> list[str]:
    """Cargo may have left several builds of a crate. The newest client has today's source, and names its tokio."""
    client = max(build.glob("coronet-net/*/out/libcoronet_net-*.rlib"), key=os.path.getmtime, default=None)
    if client is None:
        sys.exit(f"{build} lacks the crate coronet-net: build the workspace")
    metadata = client.with_suffix(".rmeta").read_bytes()
    tokios = build.glob("tokio/*/out/libtokio-*.rlib")
    tokio = next(path for path in tokios if path.stem.split("-")[1].encode() in metadata)
    directories = [f"-Ldependency={path}" for path in build.glob("*/*/out")]
    return [*directories, f"--extern=coronet_net={client}", f"--extern=tokio={tokio}"]


def compile_rust(sources: dict[str, str], build: Path, program: Path) -> None:
    """The variable MODULE of `program` names the source whose `main` it runs."""
    text = "".join(f"mod {name} {{\n{code}\npub fn run() {{ main().unwrap() }}\n}}\n" for name, code in sources.items())
    arms = "".join(f'"{name}" => {name}::run(),\n' for name in sources)
    text += f"fn main() {{ match std::env::var(\"MODULE\").unwrap().as_str() {{\n{arms} _ => unreachable!() }} }}\n"
    source = program.with_suffix(".rs")
    source.write_text(text)
    flags = ["--edition=2024", "-Dwarnings", "-Aunused", "-Cstrip=debuginfo", *find_libraries(build)]
    if subprocess.run([os.environ.get("RUSTC", "rustc"), *flags, source, "-o", program]).returncode:
        sys.exit("the Rust code of the manual does not compile")
