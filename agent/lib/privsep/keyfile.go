package privsep

import (
	"fmt"
	"os"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file reads the key_file settings of the config, which hold the keys of external services. The cluster key has
// its own rules; see package gossip.

const maxKeyFileSize = 4096

// ReadKeyFile returns the first line of a file without surrounding whitespace. Its errors never include the file's
// contents.
func ReadKeyFile(path string) (string, error) {
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return "", err
	case !info.Mode().IsRegular() || info.Size() > maxKeyFileSize:
		return "", fmt.Errorf("%s is not a key file: it is too large or not a regular file", path)
	case info.Mode().Perm()&0o007 != 0:
		return "", hint.New("run chmod 640 "+path, "%s is accessible to all users", path)
	}

	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}

	firstLine, _, _ := strings.Cut(string(text), "\n")
	key := strings.TrimSpace(firstLine)
	isNotVisibleASCII := func(r rune) bool { return r <= ' ' || r > '~' }
	if key == "" || strings.ContainsFunc(key, isNotVisibleASCII) {
		return "", hint.New("put the key, and nothing else, on the first line",
			"the first line of %s is not a valid key", path)
	}
	return key, nil
}
