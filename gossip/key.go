package gossip

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/hashicorp/memberlist"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file reads and writes the key file. All nodes of a cluster share a secret key, with which they encrypt their
// traffic. The file holds it in base64 on one line. While the key is being replaced (key_rotation.go), there is a
// second line: the node encrypts with the first key, which is the active one, and decrypts with both.

const (
	keySize        = 32 // size in bytes of a new key (AES-256)
	maxKeyFileSize = 4096
	// keyRemovalDelay is how long all members must have used the new key before the old one may be removed. Until then,
	// messages encrypted with the old key may still arrive.
	keyRemovalDelay = 2 * frameTimeout
)

// NewKey returns a new key for the key file or for AddKey: 32 random bytes in base64.
func NewKey() string {
	k := make([]byte, keySize)
	_, _ = rand.Read(k) // rand.Read never fails
	return encodeKey(k)
}

func encodeKey(k []byte) string { return base64.StdEncoding.EncodeToString(k) }

// keyID returns the ID by which members and the operator refer to a key.
func keyID(key []byte) (id KeyID) {
	h := sha256.Sum256(append([]byte("mxshield key id\x00"), key...))
	return KeyID(h[:len(id)])
}

// ParseKey decodes a key, which is base64 of 16, 24 or 32 bytes. The error does not contain the key.
func ParseKey(s string) ([]byte, error) {
	const advice = "run `mxshieldctl cluster key new` to generate a key"

	key, err := base64.StdEncoding.DecodeString(strings.TrimSpace(s))
	if err != nil || memberlist.ValidateKey(key) != nil {
		return nil, hint.Add(errors.New("invalid cluster key: must be 32 bytes encoded in base64"), advice)
	}
	if bytes.Count(key, key[:1]) == len(key) {
		return nil, hint.Add(errors.New("invalid cluster key: all bytes are identical"), advice)
	}
	return key, nil
}

// CheckKeyFile returns an error if the file cannot be used as a key file.
func CheckKeyFile(path string) error {
	_, err := readKeys(path)
	return err
}

// DeriveKeys derives a key for the given purpose from each key in a key file, starting with the active one. All members
// derive the same keys, and the derived keys do not reveal the cluster key.
func DeriveKeys(path, purpose string) ([][]byte, error) {
	keys, err := readKeys(path)
	if err != nil {
		return nil, err
	}

	for i, key := range keys {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte("mxshield " + purpose))
		keys[i] = mac.Sum(nil)
	}
	return keys, nil
}

// copyKeyHint is the beginning of a hint. It continues with a path and "` to create it".
const copyKeyHint = "copy the key file from an existing node; on the first node only, run `mxshieldctl cluster key new "

// readKeys reads a key file, which has one or two keys, one per line, with the active key first.
func readKeys(path string) ([][]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // O_NONBLOCK avoids blocking on a FIFO
	if err != nil {
		advice := copyKeyHint + path + "` to create it"
		if errors.Is(err, fs.ErrPermission) {
			advice = "make the agent's user the owner of the file, " +
				"or grant CAP_DAC_READ_SEARCH as the packaged systemd unit does"
		}
		return nil, hint.Add(fmt.Errorf("cannot read the cluster key: %w", err), advice)
	}
	defer f.Close()

	info, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("cannot read the cluster key: %w", err)
	}
	if !info.Mode().IsRegular() {
		return nil, hint.Add(fmt.Errorf("%s is not a regular file", path),
			"set key_file to a file that contains the base64-encoded cluster key")
	}
	const groupAndOthers = 0o077
	if mode := info.Mode().Perm(); mode&groupAndOthers != 0 {
		return nil, hint.Add(fmt.Errorf("%s is accessible to other users (mode %04o)", path, mode),
			"run `chmod 600 "+path+"`; if the key may have leaked, replace it on all nodes "+
				"(see `mxshieldctl manual cluster`)")
	}

	text, err := io.ReadAll(io.LimitReader(f, maxKeyFileSize+1))
	if err != nil {
		return nil, fmt.Errorf("cannot read the cluster key: %w", err)
	}
	keys, err := parseKeys(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return keys, nil
}

// parseKeys parses the content of a key file. It ignores empty lines.
func parseKeys(text []byte) (keys [][]byte, err error) {
	if len(text) > maxKeyFileSize {
		return nil, hint.Add(errors.New("key file is too large"), "put at most two keys in the file, one per line")
	}

	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}

		key, err := ParseKey(line)
		if err != nil {
			// Drop ParseKey's hint. A new key would differ from that of the other nodes.
			return nil, hint.Add(errors.New(err.Error()), copyKeyHint+"FILE` to create it")
		}
		if slices.ContainsFunc(keys, func(other []byte) bool { return keyID(other) == keyID(key) }) {
			return nil, hint.Add(errors.New("key file contains a duplicate key"), "remove the duplicate line")
		}

		keys = append(keys, key)
		if len(keys) > maxKeys {
			return nil, hint.Add(errors.New("key file contains more than two keys"),
				"keep only the active key, on the first line, and the key that is being added or retired")
		}
	}

	if len(keys) == 0 {
		return nil, hint.Add(errors.New("key file contains no key"), copyKeyHint+"FILE` to create it")
	}
	return keys, nil
}

// ReplaceKeyFile replaces the keys in an existing key file with those in text, which has the format of a key file. A
// privileged process calls it to implement Options.SaveKeys.
func ReplaceKeyFile(path string, text []byte) error {
	keys, err := parseKeys(text)
	if err != nil {
		return err
	}
	if err := CheckKeyFile(path); err != nil {
		return err
	}
	return writeKeys(path, keys)
}

// formatKeys returns the content of a key file.
func formatKeys(keys [][]byte) (text []byte) {
	for _, k := range keys {
		text = append(text, encodeKey(k)...)
		text = append(text, '\n')
	}
	return text
}

// writeKeys overwrites the key file in place, because the agent's user may own the file but not its directory. After a
// crash the file has either the old or the new keys, because the write fits into one disk sector.
func writeKeys(path string, keys [][]byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return hint.Add(fmt.Errorf("cannot write the cluster key: %w", err),
			"make the agent's user the owner of the file, or edit the file on every node and restart the agents")
	}

	writeErr := overwriteKeyFile(f, formatKeys(keys))
	syncErr := f.Sync()
	closeErr := f.Close()
	if err := errors.Join(writeErr, syncErr, closeErr); err != nil {
		return fmt.Errorf("cannot write the cluster key: %w", err)
	}
	return nil
}

// overwriteKeyFile makes f private and replaces its content with text.
func overwriteKeyFile(f *os.File, text []byte) error {
	oldSize, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	if err := f.Chmod(0o600); err != nil {
		return err
	}

	// Pad the text with newlines to the old size, so that the file is valid even before it is truncated.
	padding := bytes.Repeat([]byte("\n"), max(0, int(oldSize)-len(text)))
	if _, err := f.WriteAt(slices.Concat(text, padding), 0); err != nil {
		return err
	}
	return f.Truncate(int64(len(text)))
}
