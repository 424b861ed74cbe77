#!/usr/bin/env python3
"""Records the Rust programs and the public API of a release: record_rust.py SOURCE_DIR OUT_DIR

Writes OUT_DIR/programs, unless it exists; OUT_DIR is server/tests/releases/RELEASE. Builds
SOURCE_DIR as `cargo test` does. docs/using/RUST_API.md describes the files.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from rust_api import list_api
from rust_types import Json

# Each after those that it depends on. The hooks of the simulator in coronet-probe and the
# relay are not offered.
CRATES = ("ring", "lsm", "net", "server", "sim", "backup", "sim-cluster", "tools")
PROGRAM_DIRS = ("ring", "lsm", "net", "server")
# `main` is private, so the test compiles a copy of each program that ends with this line.
ENTRY_POINT = b"pub fn run_main() -> std::process::ExitCode { std::process::Termination::report(main()) }\n"
API_HELPERS = """\
macro_rules! api { ($item:item) => { const _: () = { $item }; }; }
fn any<T>() -> T { unreachable!() }
fn wait<F: Future>(_: F) -> F::Output { unreachable!() }
"""


def run_cargo(source: Path, arguments: str) -> list[Json]:
    output = subprocess.check_output(["cargo", *arguments.split()], cwd=source, text=True)
    return [json.loads(line) for line in output.splitlines()]


def document_crates(source: Path) -> dict[str, Json]:
    """Runs rustdoc on the libraries of the tests; `cargo doc` would compile all dependencies again."""
    messages = run_cargo(source, "test --workspace --no-run --test layering --message-format json-render-diagnostics")
    (metadata,) = run_cargo(source, "metadata --format-version 1 --filter-platform host-tuple")
    libraries = {m["package_id"]: f for m in messages for f in m.get("filenames", []) if f.endswith(".rlib")}
    build_variables = {m["package_id"]: dict(m["env"]) for m in messages if "env" in m}
    dependencies = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    packages = {package["name"]: package for package in metadata["packages"]}
    crates = {}
    for name in CRATES:
        package = packages[f"coronet-{name}"]
        root = Path(package["manifest_path"]).parent
        crate = f"coronet_{name}".replace("-", "_")
        command = ["rustdoc", str(root / "src/lib.rs"), f"--crate-name={crate}", "--cap-lints=allow"]
        command += [f"--edition={package['edition']}", "-Zunstable-options", "--output-format=json"]
        command.append(f"-Ldependency={Path(libraries[package['id']]).parent}")
        for used in dependencies[package["id"]]:
            if used["pkg"] in libraries and any(kind["kind"] is None for kind in used["dep_kinds"]):
                command.append(f"--extern={used['name']}={libraries[used['pkg']]}")
        variables = {"RUSTC_BOOTSTRAP": "1", "CARGO_MANIFEST_DIR": str(root), **build_variables.get(package["id"], {})}
        variables |= {f"CARGO_PKG_{key.upper()}": package[key] or "" for key in ("name", "version", "description")}
        with tempfile.TemporaryDirectory() as out:
            subprocess.run([*command, "-o", out], env=os.environ | variables, check=True)
            crates[name] = json.loads(Path(out, f"{crate}.json").read_text())
    return crates


def write_api(crates: dict[str, Json], out: Path) -> None:
    out.mkdir()
    for name, listing in list_api(crates).items():
        (out / f"{name}.rs").write_text(listing)
    (out / "mod.rs").write_text(API_HELPERS + "".join(f'include!("{name}.rs");\n' for name in crates))


def find_doc_examples(source: Path) -> Iterator[tuple[Path, str]]:
    for crate in PROGRAM_DIRS:
        for path in sorted((source / crate / "src").rglob("*.rs")):
            comments = "".join(re.findall(r"^ *//[/!] ?(.*\n)", path.read_text(), re.M))
            for language, code in re.findall(r"^```(\w*)\n(.*?)^```$", comments, re.M | re.S):
                if language in ("", "rust", "no_run"):
                    yield path.relative_to(source), re.sub(r"^#( |$)", "", code, flags=re.M)


def format_doc_example(code: str) -> str:
    """An example that names an address of its own, changes the cluster or never ends, is only compiled."""
    if re.search(r"connect(_with)?\(|change_topology\(|\bloop\b", code):
        return f"async fn unused() {{\n{code}}}\n"
    if re.search(r"fn example\(client: [\w:]+\)", code):
        return code + "example(client.clone()).await.unwrap();\n"
    if code.rstrip().endswith("(())"):
        return f"(|| {{\n{code}}})().unwrap();\n"
    return code


def format_doc_examples(source: Path) -> str:
    blocks = "".join(f"// {path}\n{{\n{format_doc_example(code)}}}\n" for path, code in find_doc_examples(source))
    return (
        "//! The examples in the doc comments: `doc_examples ADDRESSES`.\n"
        '#[tokio::main(flavor = "current_thread")]\nasync fn main() {\n'
        "let addresses = std::env::args().nth(1).unwrap();\n"
        "let client = coronet_net::client::Client::connect(addresses.as_str()).await.unwrap();\n"
        f'{blocks}println!("all examples have run");\n}}\n'
    )


def write_programs(source: Path, own_programs: Path, out: Path) -> None:
    entry_files = {}
    for crate in PROGRAM_DIRS:
        if (source / crate / "examples").is_dir():
            copy = shutil.copytree(source / crate / "examples", out / "examples" / crate)
            # An example that is a directory is only copied: its `crate::` paths fail inside a module.
            for path in sorted(copy.glob("*.rs")):
                entry_files[path.stem] = path.with_suffix(".run.rs")
                entry_files[path.stem].write_bytes(path.read_bytes() + ENTRY_POINT)
    others = {path.stem: path.read_bytes() for path in sorted(own_programs.glob("*.rs"))}
    for name, code in {**others, "doc_examples": format_doc_examples(source).encode()}.items():
        entry_files[name] = out / f"{name}.rs"
        entry_files[name].write_bytes(code + ENTRY_POINT)
    lines = [f'#[path = "{path.relative_to(out)}"]\nmod {name};' for name, path in entry_files.items()]
    lines.append("pub const PROGRAMS: &[(&str, fn() -> std::process::ExitCode)] = &[")
    lines += [f'    ("{name}", {name}::run_main),' for name in entry_files]
    # The feature changes types in the listings of later releases.
    lines += ["];", '#[cfg(not(feature = "release-57a38a05"))]', "mod api;"]
    (out / "mod.rs").write_text("\n".join(lines) + "\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("source", type=Path)
    parser.add_argument("out", type=Path)
    args = parser.parse_args()
    out = args.out / "programs"
    if out.exists():
        print(f"{out} exists and stays as it is")
        return
    crates = document_crates(args.source)
    out.mkdir(parents=True)
    write_api(crates, out / "api")
    write_programs(args.source, Path(__file__).parent / "programs", out)
    print(f"add {out / 'mod.rs'} to `releases!` in tools/tests/releases/programs.rs")


if __name__ == "__main__":
    main()
