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

// This file is the commands that have a key of the cluster in their hands. Whoever reads the key can block and unblock on all nodes.

func newKeyCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name: "new", Usage: "make a key; needs no agent", ArgsUsage: "[FILE]",
		Description: "mxshieldctl cluster key new /etc/mxshield/cluster.key makes the key file of a new cluster, which nobody but you can read.\nCopy it to every host. Without FILE the key is printed.",
		Action: func(x *cli.Context) error {
			if err := args(x, 0, 1, "cluster key new [FILE]"); err != nil {
				return err
			}
			path := x.Args().First()
			if path == "" || path == "-" {
				return printKey(c.terminal)
			}
			if err := writeKey(path, newKey()); err != nil {
				return err
			}
			return c.show(struct {
				File string `json:"file"`
			}{path}, func() {
				fmt.Fprintf(c.out, "%s has a new key: copy the file to every host, and name it there as key_file in the config's cluster section\n", plain(path))
			})
		},
	}
}

// printKey is for a terminal, a pipe, or a file that nobody else can read.
func printKey(to *terminal) error {
	if to.file != nil {
		if err := checkOutput(to.file); err != nil {
			return err
		}
	}
	k := newKey()
	return to.show(struct {
		Key string `json:"key"`
	}{k}, func() { fmt.Fprintln(to.out, k) })
}

// newKey makes a cluster key: base64 of 32 random bytes.
func newKey() string {
	b := make([]byte, 32)
	_, _ = rand.Read(b) // never fails
	return base64.StdEncoding.EncodeToString(b)
}

// refused is a command that would give a secret away, or destroy one.
func refused(hint, format string, a ...any) error {
	return &control.Error{Status: http.StatusConflict, Text: fmt.Sprintf(format, a...), Hint: hint}
}

// checkOutput refuses a file that the output was redirected to if others may read it. To take their rights off it would not help:
// the shell made it before this program began, and who has it open reads on.
func checkOutput(f *os.File) error {
	st, err := f.Stat()
	if err != nil || !st.Mode().IsRegular() {
		return nil // a terminal or a pipe
	}
	whose := others(st)
	if whose == "" {
		return nil
	}
	path, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", f.Fd()))
	if err != nil {
		path = "FILE"
	}
	hint := fmt.Sprintf("mxshieldctl cluster key new %s makes a file that is yours alone", shellWord(path+".new"))
	if st.Size() == 0 {
		hint = fmt.Sprintf("let it make the file itself: rm %s; mxshieldctl cluster key new %[1]s", shellWord(path))
	}
	return refused(hint, "the key would go to %s, which %s", plain(path), whose)
}

// others says who beside us can read a file; empty: nobody. Access control lists need no look of their own: the bits of the group are
// the most that they give (acl(5)).
func others(st os.FileInfo) string {
	if sys, ok := st.Sys().(*syscall.Stat_t); ok && int(sys.Uid) != os.Geteuid() && sys.Uid != 0 {
		return fmt.Sprintf("belongs to %s", control.UserWords(sys.Uid))
	}
	if m := st.Mode().Perm(); m&0o077 != 0 {
		return fmt.Sprintf("others can read (mode %04o)", m)
	}
	return ""
}

// writeKey makes a file with a key in it, and leaves none if that fails.
func writeKey(path, key string) error {
	dir := filepath.Dir(path)
	st, err := os.Stat(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return &control.Error{Text: fmt.Sprintf("there is no folder %s", plain(dir)), Hint: fmt.Sprintf("make it first: sudo mkdir -m 750 %s", shellWord(dir))}
	case err != nil:
		return failed("make the key file", err)
	case st.Mode().Perm()&0o022 != 0 && st.Mode()&os.ModeSticky == 0:
		return refused(fmt.Sprintf("chmod go-w %s, or name a file in another folder", shellWord(dir)), "others can write to the folder %s (mode %04o): they could put a key of their own in the place of this one", plain(dir), st.Mode().Perm())
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return refused("a key that hosts use must not get lost: name another file, or remove this one if no host needs it", "%s is there already", plain(path))
	}
	if err != nil {
		return failed("make the key file", err)
	}
	_, err = io.WriteString(f, key+"\n")
	err = errors.Join(err, f.Sync(), f.Close())
	if d, oerr := os.Open(dir); err == nil && oerr == nil {
		err = errors.Join(d.Sync(), d.Close()) // the new name too
	}
	if err != nil {
		_ = os.Remove(path) // half a key is none
		return failed("write the key file", err)
	}
	return nil
}

// failed gives an error of a file its hint.
func failed(what string, err error) error {
	hint := "look at the folder and at the space that is left on the disk"
	switch {
	case errors.Is(err, fs.ErrPermission):
		hint = "be root: sudo mxshieldctl cluster key ..."
	case errors.Is(err, fs.ErrNotExist):
		hint = "`mxshieldctl cluster key new FILE` makes one"
	}
	return &control.Error{Text: fmt.Sprintf("%s: %v", what, err), Hint: hint}
}

const maxKeyInput = 1024

// readKey reads a key from a file, or from standard input, and says so if others could do the same.
func readKey(to *terminal, path string) (string, error) {
	from := os.Stdin
	if path != "" && path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return "", failed("read the key", err)
		}
		defer f.Close()
		from = f
	}
	if st, err := from.Stat(); err == nil && st.Mode().IsRegular() {
		if whose := others(st); whose != "" {
			fmt.Fprintf(to.err, "WARNING: the key comes from a file which %s: if they may have read it, make a new one (mxshieldctl cluster key new FILE)\n", whose)
		}
	}
	b, err := io.ReadAll(io.LimitReader(from, maxKeyInput+1))
	if err != nil {
		return "", failed("read the key", err)
	}
	k := strings.TrimSpace(string(b))
	if k == "" || len(b) > maxKeyInput || strings.ContainsAny(k, "\n\r") {
		return "", newUsageError("`mxshieldctl cluster key new` makes one", "there is not one key in one line")
	}
	return k, nil
}

// shellWord quotes a path for the commands of a hint.
func shellWord(s string) string {
	if plain(s) == s {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
