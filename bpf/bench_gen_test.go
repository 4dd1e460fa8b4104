package bpf

//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -no-global-types -output-suffix _test -cflags "-O2 -g -Wall -Wextra -Werror -mcpu=v3 -Ic" bench c/test/bench.c
//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -no-global-types -output-suffix _test -cflags "-O2 -g -Wall -Wextra -Werror -mcpu=v3 -Ic" broken c/test/bench_no_retry.c
//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -output-suffix _test -cflags "-O2 -g -Wall -Wextra -Werror -mcpu=v3 -Ic" hash c/test/legacy_hash.c
//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -no-global-types -output-suffix _test -cflags "-O2 -g -Wall -Wextra -Werror -mcpu=v3 -Ic" flood c/test/flood_generator.c
