//! Links a release build with `cold-code.ld`. See docs/decisions/0012-cold-code.md.

fn main() {
    println!("cargo:rerun-if-changed=cold-code.ld");
    let variable = |name| std::env::var(name).unwrap_or_default();
    // lld and GNU ld read the script. Another linker may reject it.
    let selects_linker = variable("CARGO_ENCODED_RUSTFLAGS").contains("-fuse-ld");
    if variable("PROFILE") == "release" && !selects_linker {
        println!("cargo:rustc-link-arg-bins=-T{}/cold-code.ld", variable("CARGO_MANIFEST_DIR"));
    }
}
