package testenv

import (
	"errors"
	"fmt"
	"os"
	"runtime"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/rlimit"
	"golang.org/x/sys/unix"
)

// The probes try the operations, because user namespaces, seccomp and security modules can deny them to a process that
// has the capabilities.

// probeRoot checks the Root requirement. It tries to give a file to another user.
func probeRoot() error {
	if os.Geteuid() != 0 {
		return errors.New("the user is not root")
	}
	err := checkCapabilities(unix.CAP_DAC_OVERRIDE, unix.CAP_FOWNER, unix.CAP_KILL,
		unix.CAP_SETUID, unix.CAP_SETGID, unix.CAP_SETPCAP)
	if err != nil {
		return err
	}

	file, err := os.CreateTemp("", "mxshield-probe-")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	defer file.Close()

	const nobody = 65534
	return file.Chown(nobody, nobody)
}

// probeKernel checks the Kernel requirement. It tries to create a BPF map, namespaces and mounts.
func probeKernel() error {
	if err := Root.probe(); err != nil {
		return err
	}
	err := checkCapabilities(unix.CAP_SYS_ADMIN, unix.CAP_NET_ADMIN, unix.CAP_NET_RAW,
		unix.CAP_BPF, unix.CAP_PERFMON, unix.CAP_DAC_READ_SEARCH)
	if err != nil {
		return err
	}

	_ = rlimit.RemoveMemlock() // if the limit matters, the next call fails
	trie, err := ebpf.NewMap(&ebpf.MapSpec{
		Type:       ebpf.LPMTrie,
		KeySize:    8,
		ValueSize:  1,
		MaxEntries: 1,
		Flags:      unix.BPF_F_NO_PREALLOC,
	})
	if err != nil {
		return err
	}
	trie.Close()

	return onDisposableThread(probeNamespaces)
}

// probeNamespaces moves the calling thread into new namespaces for good, so call it through onDisposableThread.
func probeNamespaces() error {
	if err := unix.Unshare(unix.CLONE_NEWNET | unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("create namespaces: %w", err)
	}
	if err := probeIPv6("/proc/sys/net/ipv6/conf"); err != nil {
		return err
	}

	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make the mounts private: %w", err)
	}
	if err := unix.Mount("bpf", os.TempDir(), "bpf", 0, ""); err != nil {
		return fmt.Errorf("mount a BPF file system: %w", err)
	}
	return nil
}

var errNoIPv6 = errors.New("a new network namespace has no IPv6")

// probeIPv6 checks that IPv6 is enabled and can be configured. dir has the IPv6 settings of a network namespace.
func probeIPv6(dir string) error {
	disabled, err := os.ReadFile(dir + "/default/disable_ipv6")
	if errors.Is(err, os.ErrNotExist) || string(disabled) == "1\n" {
		return errNoIPv6
	}
	if err := os.WriteFile(dir+"/all/accept_dad", []byte("0"), 0); err != nil {
		return fmt.Errorf("configure IPv6 in a namespace: %w", err)
	}
	return nil
}

// probeCgroups checks the Cgroups requirement. It tries to create a cgroup.
func probeCgroups() error {
	if err := Kernel.probe(); err != nil {
		return err
	}

	return onDisposableThread(func() error {
		if err := probeNamespaces(); err != nil {
			return err
		}
		if err := unix.Mount("cgroup2", os.TempDir(), "cgroup2", 0, ""); err != nil {
			return fmt.Errorf("mount a cgroup2 file system: %w", err)
		}

		group, err := os.MkdirTemp("", "mxshield-probe-")
		if err != nil {
			return fmt.Errorf("create a cgroup: %w", err)
		}
		return os.Remove(group)
	})
}

// onDisposableThread calls f on a thread that exits afterwards, so that f may change the thread's namespaces. The
// runtime ends a thread whose goroutine exits while locked to it.
//
// The main thread is an exception: it never exits, and /proc/self shows its namespaces. If the goroutine happens to run
// there, it keeps that thread occupied and tries again, which then gets another thread.
func onDisposableThread(f func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() != unix.Getpid() {
			result <- f()
			return
		}

		defer runtime.UnlockOSThread()
		result <- onDisposableThread(f)
	}()
	return <-result
}

// checkCapabilities returns an error unless the process has all of the wanted capabilities.
func checkCapabilities(wanted ...int) error {
	var sets [2]unix.CapUserData // each has the bits of 32 capabilities
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return fmt.Errorf("capget: %w", err)
	}

	for _, c := range wanted {
		if sets[c/32].Effective&(1<<(c%32)) == 0 {
			return fmt.Errorf("the process lacks capability %d", c)
		}
	}
	return nil
}
