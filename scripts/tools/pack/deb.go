package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/md5"
	"fmt"
	"io/fs"
	"strings"
	"time"
)

// buildDeb returns the package in the format of deb(5): an ar archive with the format version, the control files and
// the data files.
func (p packageSpec) buildDeb() ([]byte, error) {
	control, err := p.buildTarGz(p.debControlFiles())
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
	}{
		{"debian-binary", []byte("2.0\n")},
		{"control.tar.gz", control},
		{"data.tar.gz", data},
	} {
		// A member has a header of fixed-width fields, and a body that is padded to an even length.
		const uid, gid, mode = 0, 0, "100644"
		fmt.Fprintf(out, "%-16s%-12d%-6d%-6d%-8s%-10d`\n",
			member.name, p.modTime.Unix(), uid, gid, mode, len(member.body))
		out.Write(member.body)
		if len(member.body)%2 == 1 {
			out.WriteByte('\n')
		}
	}
	return out.Bytes(), nil
}

// debControlFiles returns the content of control.tar.gz.
func (p packageSpec) debControlFiles() []file {
	var sums strings.Builder
	installedKiB := 0
	for _, f := range p.files {
		installedKiB += (len(f.body) + 1023) / 1024 // rounded up
		if !f.mode.IsDir() {
			fmt.Fprintf(&sums, "%x  %s\n", md5.Sum(f.body), f.path[1:]) // the path has no leading slash
		}
	}

	control := fmt.Sprintf(`Package: %s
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
`, name, p.version, revision, section, p.arch, maintainer, installedKiB, homepage,
		summary, strings.Join(description, "\n "))

	return []file{
		{"/control", 0o644, []byte(control)},
		{"/md5sums", 0o644, []byte(sums.String())},
		{"/postinst", 0o755, []byte(p.scripts["postinstall"])},
		{"/postrm", 0o755, []byte(p.scripts["postremove"])},
		{"/prerm", 0o755, []byte(p.scripts["preremove"])},
	}
}

// buildTarGz returns a compressed tar archive of files. As with dpkg-deb, the root directory is the first entry.
func (p packageSpec) buildTarGz(files []file) ([]byte, error) {
	var out bytes.Buffer
	compressor := gzip.NewWriter(&out)
	archive := tar.NewWriter(compressor)

	rootDir := file{path: "/", mode: fs.ModeDir | 0o755}
	for _, f := range append([]file{rootDir}, files...) {
		header := &tar.Header{
			Name:     "." + f.path,
			Mode:     int64(f.mode.Perm()),
			Size:     int64(len(f.body)),
			ModTime:  p.modTime.Truncate(time.Second),
			Uname:    "root",
			Gname:    "root",
			Format:   tar.FormatGNU,
			Typeflag: tar.TypeReg,
		}
		if f.mode.IsDir() {
			header.Typeflag = tar.TypeDir
			header.Name = strings.TrimSuffix(header.Name, "/") + "/"
		}

		if err := archive.WriteHeader(header); err != nil {
			return nil, err
		}
		if _, err := archive.Write(f.body); err != nil {
			return nil, err
		}
	}

	if err := archive.Close(); err != nil {
		return nil, err
	}
	err := compressor.Close()
	return out.Bytes(), err
}
