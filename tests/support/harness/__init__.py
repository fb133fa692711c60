"""What the Python suites and the benchmarks share. tests/support/README.md lists the modules."""
