package privsep

import (
	"fmt"
	"os"
	"strings"

	"github.com/mxshield/mxshield/agent/hint"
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
		return "", fmt.Errorf("%s is no file with a key", path)
	case info.Mode().Perm()&0o007 != 0:
		return "", hint.New("chmod 640 "+path, "%s can be read by everybody", path)
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	first, _, _ := strings.Cut(string(text), "\n")
	key := strings.TrimSpace(first)
	if key == "" || strings.ContainsFunc(key, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "", hint.New("write the key alone into the first line", "%s has no key in its first line", path)
	}
	return key, nil
}
