//! Compiles Muster's own subsets of the runtime's APIs without a `protoc`: protox parses, tonic generates.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let files = ["containerd.proto", "content.proto", "cri.proto", "diff.proto", "snapshots.proto"];
    let api = protox::compile(files, ["proto"])?;
    tonic_prost_build::configure().build_server(false).build_transport(false).compile_fds(api)?;
    Ok(())
}
