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

// ErrPermission is wrapped by errors that result from missing privileges.
var ErrPermission = errors.New("permission denied")

// CheckHost returns the reasons why this process could not load the programs and pin them to the directory pins. It
// changes nothing.
func CheckHost(pins string) []error {
	return slices.DeleteFunc([]error{check64BitKernel(), checkCapabilities(), checkBPFFS(pins)}, func(err error) bool { return err == nil })
}

// checkCapabilities returns an error that names the capabilities this process lacks to load and attach programs.
func checkCapabilities() error {
	hdr := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData
	if err := unix.Capget(&hdr, &data[0]); err != nil {
		return fmt.Errorf("read own capabilities: %w", err)
	}
	has := func(c int) bool { return data[c/32].Effective&(1<<(c%32)) != 0 }
	var missing []string
	// CAP_SYS_ADMIN implies CAP_BPF and CAP_PERFMON, but not CAP_NET_ADMIN.
	for _, c := range []struct {
		name     string
		bit      int
		sysAdmin bool
	}{
		{"CAP_BPF", unix.CAP_BPF, true},
		{"CAP_NET_ADMIN", unix.CAP_NET_ADMIN, false},
		{"CAP_PERFMON", unix.CAP_PERFMON, true},
	} {
		if !has(c.bit) && !(c.sysAdmin && has(unix.CAP_SYS_ADMIN)) {
			missing = append(missing, c.name)
		}
	}
	if missing == nil {
		return nil
	}
	self, err := os.Executable()
	if err != nil {
		self = "PROGRAM"
	}
	return withHint(fmt.Errorf("load BPF programs: %w: this process lacks %s", ErrPermission, strings.Join(missing, ", ")),
		fmt.Sprintf("run as root, or in the systemd unit set AmbientCapabilities=CAP_BPF CAP_NET_ADMIN CAP_PERFMON, "+
			"or `setcap cap_bpf,cap_net_admin,cap_perfmon+ep %s`", self))
}

// check64BitKernel rejects 32-bit kernels. On them the programs would read the address and the expiry of an entry in
// two steps, and could combine halves of different entries. A 32-bit agent on a 64-bit kernel works.
func check64BitKernel() error {
	var name unix.Utsname
	if err := unix.Uname(&name); err != nil {
		return fmt.Errorf("ask the kernel for its name: %w", err)
	}
	return checkMachineIs64Bit(unix.ByteSliceToString(name.Machine[:]))
}

func checkMachineIs64Bit(machine string) error {
	// 32-bit kernels report i386 to i686, armv5tel to armv7l, mips or mipsel. A 64-bit kernel reports armv8l to a
	// 32-bit process.
	if ok, err := regexp.MatchString(`^(i[3-6]86|armv[1-7].*|mips|mipsel)$`, machine); !ok {
		return err
	}
	return withHint(fmt.Errorf("load BPF programs: this kernel has 32 bits (%s), and 64 are needed", machine),
		"install a 64-bit kernel; with dry_run: true, and as `mxshield-agent replay`, the agent works on this one, and drops nothing")
}

// checkBPFFS returns an error unless dir, or its nearest existing ancestor, is on a bpf file system.
func checkBPFFS(dir string) error {
	if !filepath.IsAbs(dir) {
		return fmt.Errorf("pin to %q: not an absolute path", dir)
	}
	at := dir
	for {
		var st unix.Statfs_t
		err := unix.Statfs(at, &st)
		if errors.Is(err, unix.ENOENT) && at != "/" {
			at = filepath.Dir(at)
			continue
		}
		if err != nil {
			return fmt.Errorf("pin to %s: %w", dir, &os.PathError{Op: "statfs", Path: at, Err: err})
		}
		// Statfs_t.Type is signed on 32-bit hosts, so it is converted for the comparison.
		if uint32(st.Type) == unix.BPF_FS_MAGIC {
			return nil
		}
		return withHint(fmt.Errorf("pin to %s: %s is not on a bpf file system", dir, at),
			"`mount -t bpf bpf /sys/fs/bpf`, or in the systemd unit RequiresMountsFor=/sys/fs/bpf")
	}
}

// explainEPERM adds a hint to EPERM, which has more possible causes than missing capabilities.
func explainEPERM(err error) error {
	if !errors.Is(err, unix.EPERM) {
		return err
	}
	return withHint(fmt.Errorf("%w (%w)", err, ErrPermission), "all capabilities are there, so it is a container, a user namespace, kernel lockdown or a security "+
		"module that forbids BPF, or on kernels before 5.11 the memlock limit: set LimitMEMLOCK=infinity")
}
