//go:build linux

package main

import (
	"bytes"
	"debug/elf"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// requiredModules lists the kernel modules that the tests need. Their dependencies are loaded too. A module that is
// built in or has another name is ignored, and the tests report any missing feature.
var requiredModules = []string{
	"veth", "dummy", "bridge", "bonding", "8021q", "tun", "ip_gre", "sit", "sch_ingress", "cls_bpf", "ipv6",
	"macvlan", "ipvlan",
	"virtio_pci", "virtio_net", "vmxnet3", "igb",
	"inet_diag", "tcp_diag", "unix_diag", "crc32c_generic", "nf_tables", "algif_hash",
}

// module is an uncompressed kernel module.
type module struct {
	name string
	body []byte
}

// readRequiredModules returns the modules in dir that requiredModules names and their dependencies, in load order. It
// does not use depmod, because the host may lack it and cannot run the one of another architecture.
func readRequiredModules(dir string) ([]module, error) {
	unread := map[string]string{} // path by module name
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if name, _, ok := strings.Cut(filepath.Base(path), ".ko"); ok {
			unread[normalizeModuleName(name)] = path
		}
		return err
	})
	if err != nil {
		return nil, err
	}

	// add appends each module after its dependencies. It removes the module from unread, so none is added twice.
	var ordered []module
	var add func(names []string) error
	add = func(names []string) error {
		for _, name := range names {
			path, ok := unread[name]
			if !ok {
				continue
			}
			delete(unread, name)

			body, err := readModule(path)
			if err != nil {
				return err
			}
			depends, err := moduleDependencies(body)
			if err != nil {
				return fmt.Errorf("%s: %w", path, err)
			}

			if err := add(depends); err != nil {
				return err
			}
			ordered = append(ordered, module{name, body})
		}
		return nil
	}

	if err := add(requiredModules); err != nil {
		return nil, err
	}
	return ordered, nil
}

// normalizeModuleName replaces hyphens with underscores, which are equivalent in module names.
func normalizeModuleName(name string) string { return strings.ReplaceAll(name, "-", "_") }

// moduleDependencies returns the names of the modules whose symbols a module uses. The kernel's modpost lists them in
// the section .modinfo, which consists of NUL-terminated KEY=VALUE strings.
func moduleDependencies(body []byte) ([]string, error) {
	f, err := elf.NewFile(bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	section := f.Section(".modinfo")
	if section == nil {
		return nil, errors.New("no .modinfo section")
	}
	info, err := section.Data()
	if err != nil {
		return nil, err
	}

	for field := range strings.SplitSeq(string(info), "\x00") {
		if list, ok := strings.CutPrefix(field, "depends="); ok && list != "" {
			return strings.Split(normalizeModuleName(list), ","), nil
		}
	}
	return nil, nil
}

func readModule(path string) ([]byte, error) {
	if filepath.Ext(path) != ".xz" {
		return os.ReadFile(path)
	}
	out, err := exec.Command("xz", "-dc", path).Output()
	if err != nil {
		return nil, fmt.Errorf("decompress %s: %w\nhint: run apt-get install xz-utils", filepath.Base(path), err)
	}
	return out, nil
}
