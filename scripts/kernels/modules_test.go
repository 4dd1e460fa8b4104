//go:build linux

package main

import (
	"debug/elf"
	"encoding/binary"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// Each module must be listed once, after its dependencies.
func TestReadRequiredModulesOrdersDependenciesFirst(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "kernel")
	must(t, os.Mkdir(dir, 0o755))
	// Of these modules, the machines require bridge and 8021q. "-" and "_" are equivalent in names, and a dependency
	// without a file is built into the kernel.
	for name, depends := range map[string]string{
		"bridge":   "stp,llc-core",
		"stp":      "llc_core",
		"llc-core": "",
		"8021q":    "stp,built_in",
		"other":    "",
	} {
		module := fakeModule(t, "license=GPL\x00depends="+depends+"\x00")
		must(t, os.WriteFile(filepath.Join(dir, name+".ko"), module, 0o644))
	}

	modules, err := readRequiredModules(filepath.Dir(dir))
	must(t, err)

	var got []string
	for _, m := range modules {
		got = append(got, m.name)
	}
	if want := []string{"llc_core", "stp", "bridge", "8021q"}; !slices.Equal(got, want) {
		t.Errorf("readRequiredModules() = %v, want %v", got, want)
	}
}

// fakeModule returns an ELF file with the given .modinfo section.
func fakeModule(t *testing.T, modinfo string) []byte {
	const names = "\x00.modinfo\x00"
	const headerSize, sectionSize, sections = 64, 64, 3
	const data = headerSize + sections*sectionSize

	header := elf.Header64{Version: 1, Shoff: headerSize, Shentsize: sectionSize, Shnum: sections, Shstrndx: 1}
	copy(header.Ident[:], elf.ELFMAG+"\x02\x01\x01") // 64 bits, little-endian, version 1
	file, err := binary.Append(nil, binary.LittleEndian, header)
	must(t, err)

	// Section 0 is empty, section 1 has the section names, and section 2 is .modinfo. Their data follows the headers.
	file, err = binary.Append(file, binary.LittleEndian, [sections]elf.Section64{
		1: {Type: uint32(elf.SHT_STRTAB), Off: data, Size: uint64(len(names))},
		2: {Name: 1, Type: uint32(elf.SHT_PROGBITS), Off: data + uint64(len(names)), Size: uint64(len(modinfo))},
	})
	must(t, err)
	return append(file, names+modinfo...)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
