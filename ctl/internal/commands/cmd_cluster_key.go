package commands

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
)

// This file implements the commands that handle a cluster key. The key must stay secret, because its holder can block
// and unblock addresses on all nodes.

func newKeyCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:        "new",
		Usage:       "create a key (does not require the agent)",
		ArgsUsage:   "[FILE]",
		Description: "Writes a new key to FILE, such as /etc/mxshield/cluster.key, readable only by its owner. Copy the file to every node.\nWithout FILE, the key is printed.",
		Action: withArgs(0, 1, "cluster key new [FILE]", func(x *cli.Context) error {
			path := x.Args().First()
			if path == "" || path == "-" {
				return printKey(c.terminal)
			}
			if err := writeKey(path, newKey()); err != nil {
				return err
			}
			return c.render(struct {
				File string `json:"file"`
			}{path}, func() {
				fmt.Fprintf(c.out, "wrote a new key to %s; copy the file to every node and set cluster.key_file in the config\n", quoteIfUnsafe(path))
			})
		}),
	}
}

// printKey generates a key and prints it, provided that the output is a terminal, a pipe or a file that no other user
// can read.
func printKey(to *terminal) error {
	if to.file != nil {
		if err := checkOutputIsPrivate(to.file); err != nil {
			return err
		}
	}
	k := newKey()
	return to.render(struct {
		Key string `json:"key"`
	}{k}, func() { fmt.Fprintln(to.out, k) })
}

// newKey returns a new cluster key, which is 32 random bytes in base64.
func newKey() string {
	b := make([]byte, 32)
	_, _ = rand.Read(b) // rand.Read never fails.
	return base64.StdEncoding.EncodeToString(b)
}

// newRefusedError returns the error for a command that is rejected for safety, for example because it would disclose or
// overwrite a key.
func newRefusedError(hint, format string, a ...any) error {
	return &control.Error{Status: http.StatusConflict, Text: fmt.Sprintf(format, a...), Hint: hint}
}

// checkOutputIsPrivate returns an error if the output is redirected to a file that other users can read. Changing the
// mode would not help: the shell created the file before this program started, and a process that has already opened it
// can still read it.
func checkOutputIsPrivate(f *os.File) error {
	st, err := f.Stat()
	if err != nil || !st.Mode().IsRegular() {
		return nil // The output is a terminal or a pipe.
	}
	exposure := describeExposure(st)
	if exposure == "" {
		return nil
	}
	path, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", f.Fd()))
	if err != nil {
		path = "FILE"
	}
	hint := fmt.Sprintf("run `mxshieldctl cluster key new %s` to create a private file", quoteShellWord(path+".new"))
	if st.Size() == 0 {
		hint = fmt.Sprintf("pass the file name instead of redirecting: rm %s; mxshieldctl cluster key new %[1]s", quoteShellWord(path))
	}
	return newRefusedError(hint, "refusing to write the key to %s, which %s", quoteIfUnsafe(path), exposure)
}

// describeExposure explains why other users can read a file, or returns "" if they cannot. ACLs need no separate check,
// because the group bits are the upper bound of what they grant (acl(5)).
func describeExposure(st os.FileInfo) string {
	if sys, ok := st.Sys().(*syscall.Stat_t); ok && int(sys.Uid) != os.Geteuid() && sys.Uid != 0 {
		return fmt.Sprintf("is owned by %s", control.DescribeUser(sys.Uid))
	}
	if m := st.Mode().Perm(); m&0o077 != 0 {
		return fmt.Sprintf("is accessible to other users (mode %04o)", m)
	}
	return ""
}

// writeKey creates a file that contains key. It removes the file if the write fails.
func writeKey(path, key string) error {
	dir := filepath.Dir(path)
	st, err := os.Stat(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return &control.Error{
			Text: fmt.Sprintf("directory %s does not exist", quoteIfUnsafe(dir)),
			Hint: fmt.Sprintf("run `sudo mkdir -m 750 %s`", quoteShellWord(dir)),
		}
	case err != nil:
		return wrapKeyFileError("cannot create the key file", err)
	case st.Mode().Perm()&0o022 != 0 && st.Mode()&os.ModeSticky == 0:
		return newRefusedError(fmt.Sprintf("run `chmod go-w %s`, or choose another directory", quoteShellWord(dir)), "directory %s is writable by other users (mode %04o), so the key could be replaced", quoteIfUnsafe(dir), st.Mode().Perm())
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return newRefusedError("choose another file name, or remove the file if no node uses its key", "%s already exists", quoteIfUnsafe(path))
	}
	if err != nil {
		return wrapKeyFileError("cannot create the key file", err)
	}
	_, err = io.WriteString(f, key+"\n")
	err = errors.Join(err, f.Sync(), f.Close())
	if d, oerr := os.Open(dir); err == nil && oerr == nil {
		err = errors.Join(d.Sync(), d.Close()) // Make the directory entry durable too.
	}
	if err != nil {
		_ = os.Remove(path) // Do not leave a truncated key.
		return wrapKeyFileError("cannot write the key file", err)
	}
	return nil
}

// wrapKeyFileError adds a hint to an error from reading or writing a key file.
func wrapKeyFileError(what string, err error) error {
	hint := "check the directory and the free disk space"
	switch {
	case errors.Is(err, fs.ErrPermission):
		hint = "run the command with sudo"
	case errors.Is(err, syscall.EROFS):
		hint = "choose a writable directory; in a container, mount the directory without `:ro`"
	case errors.Is(err, fs.ErrNotExist):
		hint = "run `mxshieldctl cluster key new FILE` to create a key"
	}
	return &control.Error{Text: fmt.Sprintf("%s: %v", what, err), Hint: hint}
}

const maxKeyInputBytes = 1024

// readKey reads a key from a file or from standard input. It prints a warning if other users can read the file.
func readKey(to *terminal, path string) (string, error) {
	from := os.Stdin
	if path != "" && path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return "", wrapKeyFileError("cannot read the key", err)
		}
		defer f.Close()
		from = f
	}
	if st, err := from.Stat(); err == nil && st.Mode().IsRegular() {
		if exposure := describeExposure(st); exposure != "" {
			fmt.Fprintf(to.err, "WARNING: the key file %s; if the key may have leaked, create a new key with `mxshieldctl cluster key new FILE`\n", exposure)
		}
	}
	b, err := io.ReadAll(io.LimitReader(from, maxKeyInputBytes+1))
	if err != nil {
		return "", wrapKeyFileError("cannot read the key", err)
	}
	k := strings.TrimSpace(string(b))
	if k == "" || len(b) > maxKeyInputBytes || strings.ContainsAny(k, "\n\r") {
		return "", newUsageError("run `mxshieldctl cluster key new` to create a key", "expected exactly one key on a single line")
	}
	return k, nil
}

// quoteShellWord quotes s, if necessary, for use in a shell command that a hint suggests.
func quoteShellWord(s string) string {
	if quoteIfUnsafe(s) == s {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
