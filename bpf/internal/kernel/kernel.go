// Package kernel compares the version of the running Linux kernel.
package kernel

import "github.com/cilium/ebpf/features"

// AtLeast reports whether the kernel is the given release or a later one. A kernel whose version cannot be read counts
// as recent.
func AtLeast(major, minor uint32) bool {
	version, err := features.LinuxVersionCode()
	return err != nil || version >= major<<16|minor<<8
}
