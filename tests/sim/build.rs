fn main() {
    // Some libraries look up `getrandom` at run time and must find the simulated one.
    println!("cargo:rustc-link-arg-bins=-rdynamic");
    // Static variables need the same addresses in every run.
    println!("cargo:rustc-link-arg-bins=-no-pie");
}
