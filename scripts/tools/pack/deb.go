package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/md5"
	"fmt"
	"strings"
	"time"
)

// buildDeb returns the package in the format of deb(5): an ar archive with the format version, the control files and
// the data files.
func (p packageSpec) buildDeb() ([]byte, error) {
	var sums strings.Builder
	size := 0
	for _, f := range p.files {
		size += (len(f.body) + 1023) / 1024
		if !f.mode.IsDir() {
			fmt.Fprintf(&sums, "%x  %s\n", md5.Sum(f.body), f.path[1:])
		}
	}
	controlFile := fmt.Sprintf(`Package: %s
Version: %s-%s
Section: %s
Priority: optional
Architecture: %s
Maintainer: %s
Installed-Size: %d
Depends: passwd
Homepage: %s
Description: %s
 %s
`, name, p.version, revision, section, p.arch, maintainer, size, homepage, summary, strings.Join(description, "\n "))
	control, err := p.buildTarGz([]file{
		{"/control", 0o644, []byte(controlFile)},
		{"/md5sums", 0o644, []byte(sums.String())},
		{"/postinst", 0o755, []byte(p.scripts["postinstall"])},
		{"/postrm", 0o755, []byte(p.scripts["postremove"])},
		{"/prerm", 0o755, []byte(p.scripts["preremove"])},
	})
	if err != nil {
		return nil, err
	}
	data, err := p.buildTarGz(p.files)
	if err != nil {
		return nil, err
	}
	out := bytes.NewBufferString("!<arch>\n")
	for _, member := range []struct {
		name string
		body []byte
	}{{"debian-binary", []byte("2.0\n")}, {"control.tar.gz", control}, {"data.tar.gz", data}} {
		fmt.Fprintf(out, "%-16s%-12d%-6d%-6d%-8s%-10d`\n", member.name, p.modTime.Unix(), 0, 0, "100644", len(member.body))
		out.Write(member.body)
		if len(member.body)%2 == 1 {
			out.WriteByte('\n')
		}
	}
	return out.Bytes(), nil
}

// buildTarGz returns a compressed tar archive of files. As with dpkg-deb, the root directory is the first entry.
func (p packageSpec) buildTarGz(files []file) ([]byte, error) {
	var out bytes.Buffer
	z := gzip.NewWriter(&out)
	t := tar.NewWriter(z)
	for _, f := range append([]file{{path: "/", mode: 0o755}}, files...) {
		h := &tar.Header{
			Name:     "." + f.path,
			Mode:     int64(f.mode.Perm()),
			Size:     int64(len(f.body)),
			ModTime:  p.modTime.Truncate(time.Second),
			Uname:    "root",
			Gname:    "root",
			Format:   tar.FormatGNU,
			Typeflag: tar.TypeReg,
		}
		if f.mode.IsDir() || f.path == "/" {
			h.Typeflag = tar.TypeDir
			h.Name = strings.TrimSuffix(h.Name, "/") + "/"
		}
		if err := t.WriteHeader(h); err != nil {
			return nil, err
		}
		if _, err := t.Write(f.body); err != nil {
			return nil, err
		}
	}
	if err := t.Close(); err != nil {
		return nil, err
	}
	err := z.Close()
	return out.Bytes(), err
}
