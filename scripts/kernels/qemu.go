//go:build linux

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
)

// qemuCommand returns a command that runs an emulator from a private root file system. It uses that file system's
// dynamic loader instead of chroot, because the emulator reads and writes files outside it.
func qemuCommand(ctx context.Context, root, emulator string, args []string) (*exec.Cmd, error) {
	loaders, _ := filepath.Glob(filepath.Join(root, "usr/lib/*-linux-gnu/ld-linux-*.so.*"))
	if len(loaders) != 1 {
		return nil, fmt.Errorf("found %d dynamic loaders in %s, want 1", len(loaders), root)
	}

	loader := loaders[0]
	libraries := filepath.Dir(loader)
	program := []string{"--library-path", libraries, filepath.Join(root, "usr/bin", emulator)}
	firmware := []string{"-L", filepath.Join(root, "usr/share/qemu"), "-L", filepath.Join(root, "usr/share/seabios")}

	cmd := exec.CommandContext(ctx, loader, slices.Concat(program, firmware, args)...)
	cmd.Env = append(os.Environ(), "QEMU_MODULE_DIR="+filepath.Join(libraries, "qemu"))
	return cmd, nil
}

// testedNICs lists the devices for TestRealDriversKeepDroppingAfterNICChanges, which refers to them by index.
var testedNICs = []string{"vmxnet3", "virtio-net-pci", "virtio-net-pci,mrg_rxbuf=off,host_mtu=9000", "igb"}

// nicArgs returns the arguments that add each of testedNICs, and connect it through a hub to a second NIC in the same
// machine, its peer. The MAC address tells a test which is which: for index 3, the tested NIC has 52:54:00:00:03:01 and
// its peer 52:54:00:00:03:02. The machine does not boot from a NIC, so they need no ROM.
func nicArgs() (args []string) {
	for i, tested := range testedNICs {
		for end, device := range []string{tested, "virtio-net-pci"} {
			id := fmt.Sprintf("wire%d-%d", i, end)
			args = append(args,
				"-netdev", fmt.Sprintf("hubport,hubid=%d,id=%s", i, id),
				"-device", fmt.Sprintf("%s,netdev=%s,mac=52:54:00:00:%02x:%02x,romfile=", device, id, i, end+1))
		}
	}
	return args
}
