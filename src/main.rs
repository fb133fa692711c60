//! The `synod` binary: it only calls the command line in `src/cli`.

fn main() -> std::process::ExitCode {
    synod_cli::main()
}
