package bpf

// The BPF objects are built with the clang version named here and are committed with their Go bindings, so that go
// build does not need clang. check-generated.sh verifies that the committed objects match the source.
//
// -mcpu=v3 (Linux 5.1 and later) enables 32-bit instructions, with which the verifier can track the bounds of header
// lengths. -g adds BTF, which holds the map types and the enum names. DWARF is stripped, and bpf2go keeps the path of
// the build directory out of the objects.

//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -cflags "-O2 -g -Wall -Wextra -Werror -mcpu=v3" -type seeds -type state_value -type admission_value shield c/shield.c
//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -no-global-types -cflags "-O2 -g -Wall -Wextra -Werror -mcpu=v3" answer c/responder.c
//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -cflags "-O2 -g -Wall -Wextra -Werror -mcpu=v3" process c/process_state.c
//go:generate sh -c "clang-19 --version | sed -n 1p > clang-version.txt"

// The programs in c/test are only for tests and benchmarks, so their objects go to a package that the agent does not
// import.

//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -no-global-types -go-package bench -output-dir internal/bench -cflags "-O2 -g -Wall -Wextra -Werror -mcpu=v3 -Ic" Bench c/test/bench.c
//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -no-global-types -go-package bench -output-dir internal/bench -cflags "-O2 -g -Wall -Wextra -Werror -mcpu=v3 -Ic" Broken c/test/bench_no_retry.c
//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -no-global-types -go-package bench -output-dir internal/bench -cflags "-O2 -g -Wall -Wextra -Werror -mcpu=v3 -Ic" Flood c/test/flood_generator.c
