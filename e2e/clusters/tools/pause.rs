//! The program of the container that keeps a pod's namespaces open. It does nothing until the runtime kills it.

fn main() {
    loop {
        std::thread::park();
    }
}
