package commands

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file creates and reads the key with which the agents of a cluster encrypt their traffic. The key must stay
// secret, because its holder can block and unblock addresses on all nodes. A new key is therefore never written where
// another user could read or replace it.

// These permission bits apply to users other than the owner of a file.
const (
	accessByOthers = 0o077
	writeByOthers  = 0o022
)

func newKeyCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:      "new",
		Usage:     "create a key (does not require the agent)",
		ArgsUsage: "[FILE]",
		Description: "Writes a new key to FILE, such as /etc/mxshield/cluster.key, readable only by its owner. " +
			"Copy the file to every node.\n" +
			"Without FILE, the key is printed.",
		Action: checkArgs("cluster key new [FILE]", c.createKey),
	}
}

func (c *ctl) createKey(cmd *cli.Context) error {
	path := cmd.Args().First()
	if path == "" || path == "-" {
		return printKey(c.terminal)
	}

	if err := writeKey(path, newKey()); err != nil {
		return err
	}
	return c.render(map[string]string{"file": path}, func() {
		c.printf("wrote a new key to %s; copy the file to every node and set cluster.key_file in the config\n",
			quoteIfUnsafe(path))
	})
}

// printKey generates a key and prints it, provided that the output is a terminal, a pipe or a file that no other user
// can read.
func printKey(term *terminal) error {
	if term.file != nil {
		if err := checkOutputIsPrivate(term.file); err != nil {
			return err
		}
	}

	key := newKey()
	return term.render(map[string]string{"key": key}, func() { term.println(key) })
}

// newKey returns a new cluster key, which is 32 random bytes in base64.
func newKey() string {
	key := make([]byte, 32)
	_, _ = rand.Read(key) // rand.Read never fails.
	return base64.StdEncoding.EncodeToString(key)
}

// checkOutputIsPrivate returns an error if the output is redirected to a file that other users can read. Changing the
// mode would not help: the shell created the file before this program started, and a process that has already opened it
// can still read it.
func checkOutputIsPrivate(f *os.File) error {
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return nil // The output is a terminal or a pipe.
	}
	exposure := describeExposure(info)
	if exposure == "" {
		return nil
	}

	// Suggest a command with the name of the file. If the file is empty, removing it loses nothing.
	path, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", f.Fd()))
	if err != nil {
		path = "FILE"
	}
	help := fmt.Sprintf("run `mxshieldctl cluster key new %s` to create a private file", quoteShellWord(path+".new"))
	if info.Size() == 0 {
		help = fmt.Sprintf("pass the file name instead of redirecting: rm %s; mxshieldctl cluster key new %[1]s",
			quoteShellWord(path))
	}
	return newRejectedError(help, "refusing to write the key to %s, which %s", quoteIfUnsafe(path), exposure)
}

// describeExposure explains why other users can read a file, such as "is owned by ...", or returns "" if they cannot.
// ACLs need no separate check, because the group bits are the upper bound of what they grant (acl(5)).
func describeExposure(info os.FileInfo) string {
	const rootUID = 0
	stat, ok := info.Sys().(*syscall.Stat_t)
	if ok && int(stat.Uid) != os.Geteuid() && stat.Uid != rootUID {
		return "is owned by " + control.DescribeUser(stat.Uid)
	}
	if mode := info.Mode().Perm(); mode&accessByOthers != 0 {
		return fmt.Sprintf("is accessible to other users (mode %04o)", mode)
	}
	return ""
}

// writeKey creates a private file that contains key. It fails if the file exists, or if other users could replace it.
// It removes the file if the write fails.
func writeKey(path, key string) error {
	if err := checkKeyDirectory(filepath.Dir(path)); err != nil {
		return err
	}

	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return newRejectedError("choose another file name, or remove the file if no node uses its key",
			"%s already exists", quoteIfUnsafe(path))
	}
	if err != nil {
		return wrapKeyFileError("cannot create the key file", err)
	}

	if err := writeDurably(f, key+"\n"); err != nil {
		_ = os.Remove(path) // Do not leave a truncated key.
		return wrapKeyFileError("cannot write the key file", err)
	}
	return nil
}

// checkKeyDirectory returns an error if dir is missing, or if other users could replace a file in it.
func checkKeyDirectory(dir string) error {
	info, err := os.Stat(dir)
	if errors.Is(err, fs.ErrNotExist) {
		help := fmt.Sprintf("run `sudo mkdir -m 750 %s`", quoteShellWord(dir))
		return hint.New(help, "directory %s does not exist", quoteIfUnsafe(dir))
	}
	if err != nil {
		return wrapKeyFileError("cannot create the key file", err)
	}

	// In a sticky directory, such as /tmp, users cannot replace each other's files.
	mode := info.Mode()
	if mode&writeByOthers == 0 || mode&os.ModeSticky != 0 {
		return nil
	}
	help := fmt.Sprintf("run `chmod go-w %s`, or choose another directory", quoteShellWord(dir))
	return newRejectedError(help, "directory %s is writable by other users (mode %04o), so the key could be replaced",
		quoteIfUnsafe(dir), mode.Perm())
}

// writeDurably writes text to the new file f and closes it. It flushes the file and its directory entry to the disk.
func writeDurably(f *os.File, text string) error {
	_, writeErr := f.WriteString(text)
	syncErr := f.Sync()
	if err := errors.Join(writeErr, syncErr, f.Close()); err != nil {
		return err
	}

	dir, err := os.Open(filepath.Dir(f.Name()))
	if err != nil {
		return nil // A directory can be writable without being readable.
	}
	syncErr = dir.Sync()
	return errors.Join(syncErr, dir.Close())
}

// wrapKeyFileError adds a hint to an error from reading or writing a key file.
func wrapKeyFileError(message string, err error) error {
	help := "check the directory and the free disk space"
	switch {
	case errors.Is(err, fs.ErrPermission):
		help = "run the command with sudo"
	case errors.Is(err, syscall.EROFS):
		help = "choose a writable directory; in a container, mount the directory without `:ro`"
	case errors.Is(err, fs.ErrNotExist):
		help = "run `mxshieldctl cluster key new FILE` to create a key"
	}
	return hint.New(help, "%s: %v", message, err)
}

// maxKeyInputBytes limits the input of readKey. A key is much shorter.
const maxKeyInputBytes = 1024

// readKey reads a key from a file or from standard input. It prints a warning if other users can read the file.
func readKey(term *terminal, path string) (string, error) {
	in := os.Stdin
	if path != "" && path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return "", wrapKeyFileError("cannot read the key", err)
		}
		defer f.Close()
		in = f
	}

	if info, err := in.Stat(); err == nil && info.Mode().IsRegular() {
		if exposure := describeExposure(info); exposure != "" {
			term.notef("WARNING: the key file %s; if the key may have leaked, "+
				"create a new key with `mxshieldctl cluster key new FILE`", exposure)
		}
	}

	input, err := io.ReadAll(io.LimitReader(in, maxKeyInputBytes+1))
	if err != nil {
		return "", wrapKeyFileError("cannot read the key", err)
	}
	key := strings.TrimSpace(string(input))
	if key == "" || len(input) > maxKeyInputBytes || strings.ContainsAny(key, "\n\r") {
		return "", newUsageError("run `mxshieldctl cluster key new` to create a key",
			"expected exactly one key on a single line")
	}
	return key, nil
}
