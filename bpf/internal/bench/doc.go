// Package bench has the parts of the benchmarks of package bpf that do not need its internals: the filters that
// mxshield is compared with, and the objects of the programs in bpf/c/test.
// The stress tests use those objects too. The *_bpfel* files are generated; see bpf/gen.go.
//
// The benchmarks themselves are in bpf/bench*_test.go, because they load programs onto the maps of a Shield.
package bench
