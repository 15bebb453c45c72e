"""End-to-end suites and benchmarks that run the real programs. See ../README.md."""
