//! Refuses systems other than Unix with one error, before the compiler reports each missing system call.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var_os("CARGO_CFG_UNIX").is_none() {
        println!(
            "cargo::error=Posthaste's server, command line and embedded nodes need Linux or macOS. On Windows, \
             run them in WSL 2 or a container. For the client library alone, depend on `posthaste` with \
             `default-features = false`."
        );
    }
}
