package main

import (
	"bytes"
	"fmt"
	"strings"

	"github.com/google/rpmpack"
)

// buildRPM returns the package in the RPM format that RHEL and Fedora use.
func (p packageSpec) buildRPM() ([]byte, error) {
	arch, ok := map[string]string{"amd64": "x86_64", "arm64": "aarch64"}[p.arch]
	if !ok {
		return nil, fmt.Errorf("unsupported architecture %q for RPM", p.arch)
	}

	var requires rpmpack.Relations
	for _, dep := range []string{"shadow-utils", "findutils", "systemd"} {
		if err := requires.Set(dep); err != nil {
			return nil, err
		}
	}

	rpm, err := rpmpack.NewRPM(rpmpack.RPMMetaData{
		Name:        name,
		Version:     p.version,
		Release:     revision,
		Arch:        arch,
		Summary:     summary,
		Description: strings.Join(description, "\n"),
		URL:         homepage,
		Packager:    maintainer,
		Group:       section,
		Licence:     "Apache-2.0",
		Compressor:  "gzip:6",
		BuildHost:   "localhost",
		Epoch:       rpmpack.NoEpoch,
		BuildTime:   p.modTime,
		Requires:    requires,
	})
	if err != nil {
		return nil, err
	}

	rpm.AddPostin(p.scripts["postinstall"])
	rpm.AddPreun(p.scripts["preremove"])
	rpm.AddPostun(p.scripts["postremove"])

	for _, f := range p.files {
		mode := uint(f.mode.Perm())
		if f.mode.IsDir() {
			// Skip directories that belong to other packages. Those of drop-ins can have several owners.
			if !strings.Contains(f.path, "/"+name) && !strings.HasSuffix(f.path, ".service.d") {
				continue
			}
			mode |= 0o40000 // S_IFDIR
		}
		rpm.AddFile(rpmpack.RPMFile{
			Name:  f.path,
			Body:  f.body,
			Mode:  mode,
			Owner: "root",
			Group: "root",
			MTime: uint32(p.modTime.Unix()),
		})
	}

	var out bytes.Buffer
	err = rpm.Write(&out)
	return out.Bytes(), err
}
