package bpf

// The object is built with one clang, named here, and committed with its Go bindings, so that go build needs no clang.
// check-generated.sh shows that the committed object is what the source gives.
//
// -mcpu=v3 (kernels since 5.1) allows 32-bit instructions. With them the verifier sees the bounds of header lengths.
// -g adds BTF, which has the types of the maps and the names of enums. DWARF is stripped.
// bpf2go keeps the path of the builder's directory out of the object.

//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -cflags "-O2 -g -Wall -Wextra -Werror -mcpu=v3" -type seeds shield c/shield.c
//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -no-global-types -cflags "-O2 -g -Wall -Wextra -Werror -mcpu=v3" answer c/answer.c
//go:generate sh -c "clang-19 --version | sed -n 1p > clang-version.txt"
