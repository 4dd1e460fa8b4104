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
	"time"

	"github.com/hashicorp/memberlist"

	hints "github.com/mxshield/mxshield/agent/hint"
)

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

func keyID(key []byte) (id KeyID) {
	h := sha256.Sum256(append([]byte("mxshield key id\x00"), key...))
	return KeyID(h[:len(id)])
}

// ParseKey decodes a key, which is base64 of 16, 24 or 32 bytes. The error does not contain the key.
func ParseKey(s string) ([]byte, error) {
	const hint = "run `mxshieldctl cluster key new` to generate a key"

	key, err := base64.StdEncoding.DecodeString(strings.TrimSpace(s))
	if err != nil || memberlist.ValidateKey(key) != nil {
		return nil, withHint(errors.New("invalid cluster key: must be 32 bytes encoded in base64"), hint)
	}
	if bytes.Count(key, key[:1]) == len(key) {
		return nil, withHint(errors.New("invalid cluster key: all bytes are identical"), hint)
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
	for i, k := range keys {
		h := hmac.New(sha256.New, k)
		h.Write([]byte("mxshield " + purpose))
		keys[i] = h.Sum(nil)
	}
	return keys, err
}

const copyKeyHint = "copy the key file from an existing node; on the first node only, run `mxshieldctl cluster key new "

// readKeys reads a key file, which has one or two keys, one per line, with the active key first.
func readKeys(path string) ([][]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // O_NONBLOCK avoids blocking on a FIFO
	if err != nil {
		text := copyKeyHint + path + "` to create it"
		if errors.Is(err, fs.ErrPermission) {
			text = "make the agent's user the owner of the file, " +
				"or grant CAP_DAC_READ_SEARCH as the packaged systemd unit does"
		}
		return nil, withHint(fmt.Errorf("cannot read the cluster key: %w", err), text)
	}
	defer f.Close()

	info, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("cannot read the cluster key: %w", err)
	}
	if !info.Mode().IsRegular() {
		return nil, withHint(fmt.Errorf("%s is not a regular file", path),
			"set key_file to a file that contains the base64-encoded cluster key")
	}
	if mode := info.Mode().Perm(); mode&0o077 != 0 {
		return nil, withHint(fmt.Errorf("%s is accessible to other users (mode %04o)", path, mode),
			"run `chmod 600 "+path+"`; if the key may have leaked, replace it on all nodes "+
				"(see `mxshieldctl manual cluster`)")
	}

	b, err := io.ReadAll(io.LimitReader(f, maxKeyFileSize+1))
	if err != nil {
		return nil, fmt.Errorf("cannot read the cluster key: %w", err)
	}
	keys, err := parseKeys(b)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return keys, nil
}

func parseKeys(b []byte) (keys [][]byte, err error) {
	if len(b) > maxKeyFileSize {
		return nil, withHint(errors.New("key file is too large"), "put at most two keys in the file, one per line")
	}

	for line := range strings.Lines(string(b)) {
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}

		key, err := ParseKey(line)
		if err != nil {
			return nil, withHint(errors.New(err.Error()), copyKeyHint+"FILE` to create it")
		}
		if slices.ContainsFunc(keys, func(other []byte) bool { return keyID(other) == keyID(key) }) {
			return nil, withHint(errors.New("key file contains a duplicate key"), "remove the duplicate line")
		}

		keys = append(keys, key)
		if len(keys) > maxKeys {
			return nil, withHint(errors.New("key file contains more than two keys"),
				"keep only the active key, on the first line, and the key that is being added or retired")
		}
	}

	if len(keys) == 0 {
		return nil, withHint(errors.New("key file contains no key"), copyKeyHint+"FILE` to create it")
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

func formatKeys(keys [][]byte) (text []byte) {
	for _, k := range keys {
		text = append(text, encodeKey(k)...)
		text = append(text, '\n')
	}
	return text
}

// writeKeys overwrites the key file in place, because the agent's user may own the file but not its directory. After a
// crash the file has either the old or the new keys, because the write fits into one disk sector. The new content is
// padded with newlines to the old length, so the file is valid even before it is truncated.
func writeKeys(path string, keys [][]byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return withHint(fmt.Errorf("cannot write the cluster key: %w", err),
			"make the agent's user the owner of the file, or edit the file on every node and restart the agents")
	}

	text := formatKeys(keys)
	oldSize, err := f.Seek(0, io.SeekEnd)
	if err == nil {
		err = f.Chmod(0o600)
	}
	if err == nil {
		padding := bytes.Repeat([]byte("\n"), max(0, int(oldSize)-len(text)))
		_, err = f.WriteAt(slices.Concat(text, padding), 0)
	}
	if err == nil {
		err = f.Truncate(int64(len(text)))
	}

	err = errors.Join(err, f.Sync(), f.Close())
	if err != nil {
		return fmt.Errorf("cannot write the cluster key: %w", err)
	}
	return nil
}

// Key describes a key that this node or another member holds. A node holds up to two keys. It decrypts with both and
// encrypts with the active one.
type Key struct {
	ID     KeyID    `json:"-"`
	Name   string   `json:"id"`
	Held   bool     `json:"held"` // true if this node holds the key
	Used   bool     `json:"used"` // true if this node encrypts with the key
	HeldBy []string `json:"held_by"`
	UsedBy []string `json:"used_by"`
	// Missing lists the members and configured peers that are not known to hold the key. It includes failed members,
	// but not those that left.
	Missing []string `json:"missing"`
}

// Keys lists the keys of the cluster. The one that this node uses comes first.
func (c *Cluster) Keys() []Key {
	c.keyMu.Lock()
	held := c.keyIDs()
	c.keyMu.Unlock()
	members := c.Members()

	ids := slices.Clone(held)
	for _, m := range members {
		for _, k := range m.keys {
			if !slices.Contains(ids, k) {
				ids = append(ids, k)
			}
		}
	}

	var list []Key
	for _, id := range ids {
		k := Key{ID: id, Name: id.String(), Held: slices.Contains(held, id), Used: len(held) > 0 && held[0] == id}
		for _, m := range members {
			switch i := slices.Index(m.keys, id); {
			case m.State == Left:
			case i < 0:
				k.Missing = append(k.Missing, m.Name)
			default:
				k.HeldBy = append(k.HeldBy, m.Name)
				if i == 0 {
					k.UsedBy = append(k.UsedBy, m.Name)
				}
			}
		}
		list = append(list, k)
	}
	return list
}

// keyIDs returns the IDs of this node's keys. The caller must hold keyMu.
func (c *Cluster) keyIDs() (ids []KeyID) {
	for _, k := range c.keys {
		ids = append(ids, keyID(k))
	}
	return ids
}

var errNoKeys = withHint(errors.New("no cluster key is configured on this node"),
	"set cluster.key_file in the config on every node, and restart the agents")

const (
	maxNamesInError = 5
	propagationHint = " (this can take a minute to propagate), " +
		"or use --force to ignore nodes that were removed permanently"
)

// AddKey adds a second cluster key. This node then accepts messages encrypted with that key, but does not encrypt with
// it until UseKey is called.
func (c *Cluster) AddKey(key string) (KeyID, error) {
	k, err := ParseKey(key)
	if err != nil {
		return KeyID{}, err
	}
	id := keyID(k)

	c.keyMu.Lock()
	defer c.keyMu.Unlock()
	switch {
	case c.codec.unencrypted:
		return id, errNoKeys
	case slices.Contains(c.keyIDs(), id):
		return id, nil
	case len(c.keys) >= maxKeys:
		return id, withHint(errors.New("keyring already contains two keys"),
			"finish the current key rotation first: use one key on all nodes, then remove the other")
	}
	return id, c.installKeysLocked(append(slices.Clone(c.keys), k))
}

// UseKey makes this node encrypt with the given key. Unless force is set, it fails if a member or configured peer is
// not known to hold the key, since such a peer could no longer decrypt this node's messages.
func (c *Cluster) UseKey(id KeyID, force bool) error {
	c.keyMu.Lock()
	defer c.keyMu.Unlock()

	if c.codec.unencrypted {
		return errNoKeys
	}
	i := slices.Index(c.keyIDs(), id)
	if i < 0 {
		return withHint(fmt.Errorf("key %s is not in the keyring", id), "add the key on every node first")
	}

	if !force {
		if err := c.checkHeldByAll(id); err != nil {
			return err
		}
	}

	if i == 0 {
		return nil
	}
	return c.installKeysLocked([][]byte{c.keys[i], c.keys[1-i]})
}

// checkHeldByAll returns an error if a member or configured peer is not known to hold the key.
func (c *Cluster) checkHeldByAll(id KeyID) error {
	var lacking []string
	for _, m := range c.Members() {
		if m.State != Left && !slices.Contains(m.keys, id) {
			lacking = append(lacking, m.Name)
		}
	}

	if len(lacking) > 0 {
		return withHint(fmt.Errorf("key %s may be missing on %s", id, hints.JoinFirst(lacking, maxNamesInError)),
			"add the key on every node first"+propagationHint)
	}
	return nil
}

// RemoveKey removes a key that this node does not encrypt with. Unless force is set, it fails while any member uses the
// key and for 30 seconds afterwards, since messages may still be in flight.
func (c *Cluster) RemoveKey(id KeyID, force bool) error {
	c.keyMu.Lock()
	defer c.keyMu.Unlock()

	if c.codec.unencrypted {
		return errNoKeys
	}
	switch i := slices.Index(c.keyIDs(), id); {
	case i < 0:
		return withHint(fmt.Errorf("key %s is not in the keyring", id),
			"run `mxshieldctl cluster key list` to list the keys")
	case i == 0:
		return withHint(fmt.Errorf("key %s is the active key on this node", id),
			"switch to the other key on every node first")
	}

	if !force {
		if err := c.checkUnusedLocked(id); err != nil {
			return err
		}
	}
	return c.installKeysLocked(c.keys[:1:1])
}

// checkUnusedLocked returns an error if messages encrypted with the key may still arrive.
func (c *Cluster) checkUnusedLocked(id KeyID) error {
	active := keyID(c.keys[0])
	now := time.Now()

	var stillUsing []string
	var wait time.Duration
	for _, m := range c.Members() {
		switch {
		case m.State == Left:
		case len(m.keys) == 0 || m.keys[0] == id || !slices.Contains(m.keys, active):
			stillUsing = append(stillUsing, m.Name)
		default:
			wait = max(wait, c.tuning.keyRemovalDelay-now.Sub(m.activeKeySince))
		}
	}

	if len(stillUsing) > 0 {
		names := hints.JoinFirst(stillUsing, maxNamesInError)
		return withHint(fmt.Errorf("key %s may still be in use on %s", id, names),
			"switch to the other key on every node first"+propagationHint)
	}
	if wait > 0 {
		delay := hints.Duration(wait.Round(time.Second) + time.Second)
		return withHint(fmt.Errorf("key %s was in use very recently", id),
			fmt.Sprintf("try again in %s; messages encrypted with this key may still be in transit", delay))
	}
	return nil
}

// installKeysLocked writes the key file, updates the keys in memory and then notifies the members. There must never be
// more than two keys, because memberlist's Keyring.RemoveKey shifts the remaining keys in place while readers may be
// using them.
func (c *Cluster) installKeysLocked(keys [][]byte) error {
	err := writeKeys(c.opts.KeyFile, keys)
	notWritable := errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS)
	if notWritable && c.opts.SaveKeys != nil {
		err = c.opts.SaveKeys(formatKeys(keys))
	}
	if err != nil {
		return err
	}

	old := c.keys
	c.keys = keys

	// Update the transport's keys before memberlist's keyring. The transport validates all input first, and would
	// otherwise reject messages that memberlist can decrypt.
	if err := c.codec.setKeys(keys); err != nil {
		return err
	}

	for _, k := range keys {
		if err := c.keyring.AddKey(k); err != nil {
			return err
		}
	}
	if err := c.keyring.UseKey(keys[0]); err != nil {
		return err
	}

	for _, k := range old {
		if slices.ContainsFunc(keys, func(kept []byte) bool { return bytes.Equal(k, kept) }) {
			continue
		}
		if err := c.keyring.RemoveKey(k); err != nil {
			return err
		}
	}

	c.members.setSelfMeta(c.encodeLocalMeta())
	c.scheduleMetaUpdate()
	return nil
}
