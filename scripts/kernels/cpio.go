//go:build linux

package main

import (
	"fmt"
	"io"
)

// cpioWriter writes an initramfs in the "newc" format, which the kernel describes in
// Documentation/driver-api/early-userspace/buffer-format.rst. It records the first write error.
type cpioWriter struct {
	w     io.Writer
	inode int
	err   error
}

func newCPIOWriter(w io.Writer) *cpioWriter { return &cpioWriter{w: w} }

// These are the file types in the mode field, as in inode(7).
const (
	modeDir  = 0o040000
	modeFile = 0o100000
	modeLink = 0o120000
)

func (c *cpioWriter) addDir(name string) { c.writeEntry(name, modeDir|0o755, nil) }

func (c *cpioWriter) addFile(name string, mode int, body []byte) {
	c.writeEntry(name, modeFile|mode, body)
}

func (c *cpioWriter) addSymlink(name, to string) { c.writeEntry(name, modeLink|0o777, []byte(to)) }
func (c *cpioWriter) writeTrailer()              { c.writeEntry("TRAILER!!!", 0, nil) }

func (c *cpioWriter) writeEntry(name string, mode int, body []byte) {
	c.inode++
	// The header fields are magic, inode, mode, uid, gid, link count, mtime, size, four device numbers, name length
	// including the NUL, and checksum.
	head := fmt.Sprintf("070701%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x",
		c.inode, mode, 0, 0, 1, 0, len(body), 0, 0, 0, 0, len(name)+1, 0) + name + "\x00"

	c.write([]byte(head))
	c.pad(len(head))
	c.write(body)
	c.pad(len(body))
}

// pad writes the padding that aligns a header or body of n bytes to a multiple of four.
func (c *cpioWriter) pad(n int) { c.write(make([]byte, (4-n%4)%4)) }

func (c *cpioWriter) write(b []byte) {
	if c.err == nil {
		_, c.err = c.w.Write(b)
	}
}
