//! Compiles the agent's protobuf API. The machine does not need `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    tonic_prost_build::configure().compile_fds(protox::compile(["agent.proto"], ["."])?)?;
    println!("cargo:rerun-if-changed=agent.proto");
    Ok(())
}
