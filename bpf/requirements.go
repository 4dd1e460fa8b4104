package bpf

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// This file checks what Open needs from the host: a 64-bit kernel, the capabilities to load and attach BPF programs,
// and a bpf file system for the pins. Each error has a hint that tells the operator what to change.

// ErrPermission is wrapped by errors that result from missing privileges.
var ErrPermission = errors.New("permission denied")

// CheckHost returns the reasons why this process could not load the programs and pin them to the directory pins. It
// changes nothing.
func CheckHost(pins string) []error {
	errs := []error{check64BitKernel(), checkCapabilities(), checkBPFFS(pins)}
	return slices.DeleteFunc(errs, func(err error) bool { return err == nil })
}

// checkCapabilities returns an error that names the capabilities this process lacks to load and attach programs.
func checkCapabilities() error {
	hdr := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData // each element holds 32 capabilities
	if err := unix.Capget(&hdr, &data[0]); err != nil {
		return fmt.Errorf("read process capabilities: %w", err)
	}
	has := func(capability int) bool { return data[capability/32].Effective&(1<<(capability%32)) != 0 }

	// CAP_SYS_ADMIN implies CAP_BPF and CAP_PERFMON, but not CAP_NET_ADMIN.
	isSysAdmin := has(unix.CAP_SYS_ADMIN)
	var missing []string
	if !has(unix.CAP_BPF) && !isSysAdmin {
		missing = append(missing, "CAP_BPF")
	}
	if !has(unix.CAP_NET_ADMIN) {
		missing = append(missing, "CAP_NET_ADMIN")
	}
	if !has(unix.CAP_PERFMON) && !isSysAdmin {
		missing = append(missing, "CAP_PERFMON")
	}
	if missing == nil {
		return nil
	}

	executable, err := os.Executable()
	if err != nil {
		executable = "PROGRAM"
	}
	remedy := "run as root"
	if os.Geteuid() == 0 {
		remedy = "use a privileged container or the host"
	}
	return withHint(fmt.Errorf("cannot load BPF programs: %w: missing %s", ErrPermission, strings.Join(missing, ", ")),
		fmt.Sprintf("%s, set AmbientCapabilities=CAP_BPF CAP_NET_ADMIN CAP_PERFMON in the systemd unit, "+
			"or run `setcap cap_bpf,cap_net_admin,cap_perfmon+ep %s`", remedy, executable))
}

// check64BitKernel rejects 32-bit kernels. On them the programs would read the address and the expiry of an entry in
// two steps, and could combine halves of different entries. A 32-bit agent on a 64-bit kernel works.
func check64BitKernel() error {
	var name unix.Utsname
	if err := unix.Uname(&name); err != nil {
		return fmt.Errorf("uname: %w", err)
	}
	return checkMachineIs64Bit(unix.ByteSliceToString(name.Machine[:]))
}

func checkMachineIs64Bit(machine string) error {
	// 32-bit kernels report i386 to i686, armv5tel to armv7l, mips or mipsel. A 64-bit kernel reports armv8l to a
	// 32-bit process.
	names32Bit := regexp.MustCompile(`^(i[3-6]86|armv[1-7].*|mips|mipsel)$`)
	if !names32Bit.MatchString(machine) {
		return nil
	}

	const message = "cannot load BPF programs: a 64-bit kernel is required, but this kernel is 32-bit (%s)"
	return withHint(fmt.Errorf(message, machine),
		"install a 64-bit kernel; only dry_run: true and `mxshield-agent replay` work on this kernel, "+
			"and neither drops packets")
}

// checkBPFFS returns an error unless dir, or its nearest existing ancestor, is on a bpf file system.
func checkBPFFS(dir string) error {
	if !filepath.IsAbs(dir) {
		return fmt.Errorf("pin directory %q is not an absolute path", dir)
	}

	ancestor := dir
	for {
		var stat unix.Statfs_t
		err := unix.Statfs(ancestor, &stat)
		if errors.Is(err, unix.ENOENT) && ancestor != "/" {
			ancestor = filepath.Dir(ancestor)
			continue
		}
		if err != nil {
			return fmt.Errorf("cannot use pin directory %s: %w", dir,
				&os.PathError{Op: "statfs", Path: ancestor, Err: err})
		}

		// Statfs_t.Type is signed on 32-bit hosts, so it is converted for the comparison.
		if uint32(stat.Type) == unix.BPF_FS_MAGIC {
			return nil
		}
		return withHint(fmt.Errorf("cannot use pin directory %s: %s is not on a BPF file system", dir, ancestor),
			"run `mount -t bpf bpf /sys/fs/bpf`, or set RequiresMountsFor=/sys/fs/bpf in the systemd unit")
	}
}

// explainEPERM adds a hint to EPERM, which has more possible causes than missing capabilities.
func explainEPERM(err error) error {
	if !errors.Is(err, unix.EPERM) {
		return err
	}
	return withHint(fmt.Errorf("%w (%w)", err, ErrPermission),
		"the process has the required capabilities; check whether a container, user namespace, kernel lockdown or "+
			"security module prohibits BPF, and on kernels before 5.11 set LimitMEMLOCK=infinity in the systemd unit")
}
