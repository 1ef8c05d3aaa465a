//! Turns the instrumentation on in every profile that inherits from `dev`.
//! A feature would make the tests compile the node again.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(instrumented)");
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-cfg=instrumented");
    }
}
