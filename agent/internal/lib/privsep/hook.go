package privsep

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
)

// This file runs the programs that the config names: account_hook, own_hook, and the command of notify.
//
// Such a program may need root's rights, to lock an account for example, and the agent has a user of its own. So systemd listens on Socket for
// the agent and starts `mxshield-agent hook` as root for each call (Serve). That runs only what root's config names and only root can change:
// whoever takes the agent over can call these programs, and no others. Where the agent runs as root, or without systemd, it starts them itself.
//
// The same helper writes the cluster's key file if that belongs to root.

// HookSocket is where systemd listens: see scripts/package/systemd/mxshield-hook.socket.
const HookSocket = "/run/mxshield-hook.sock"

const (
	maxTime = 10 * time.Second // for a program
	maxCall = 1 << 20          // bytes of a call
)

// HookCall is one call of a program.
type HookCall struct {
	Program string   `json:"program"`
	Args    []string `json:"args"`
	Node    string   `json:"node"`            // the program finds it in MXSHIELD_NODE
	Check   bool     `json:"check,omitempty"` // only say whether it could run

	ClusterKeys string `json:"cluster_keys,omitempty"` // if set, no program runs, and this is written to the cluster's key file
}

// answer is empty if all went well.
type answer struct {
	Error string `json:"error"`
}

// Do runs the program, or only checks it.
func (c *HookCall) Do(ctx context.Context) error {
	if os.Geteuid() == 0 {
		return c.run(ctx, 0)
	}
	if err := c.send(ctx); !errors.Is(err, errNoHelper) {
		return err
	}
	return c.run(ctx, os.Geteuid())
}

var errNoHelper = errors.New(HookSocket + " does not exist")

// SaveClusterKeys has root write text to the key file that the config names.
func SaveClusterKeys(ctx context.Context, text []byte) error {
	if err := (&HookCall{ClusterKeys: string(text)}).send(ctx); err != nil {
		return hint.New("start mxshield-hook.socket, or give the key file to the agent's user", "write the cluster key as root: %w", err)
	}
	return nil
}

// send passes the call to the helper that runs as root.
func (c *HookCall) send(ctx context.Context) error {
	conn, err := net.Dial("unix", HookSocket)
	if errors.Is(err, os.ErrNotExist) {
		return errNoHelper
	}
	if err != nil {
		return fmt.Errorf("ask systemd to run it: %w", err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	_ = conn.SetDeadline(time.Now().Add(maxTime + 5*time.Second)) // a busy host starts a unit slowly
	var a answer
	if err = json.NewEncoder(conn).Encode(c); err == nil {
		err = json.NewDecoder(io.LimitReader(conn, maxCall)).Decode(&a)
	}
	switch {
	case err != nil:
		return fmt.Errorf("no answer; `journalctl -u 'mxshield-hook@*'` may say why: %w", err)
	case a.Error != "":
		return errors.New(a.Error)
	}
	return nil
}

// HookPermissions are what root's config lets the agent request.
type HookPermissions struct {
	Programs []string
	SaveKeys func(text []byte) error // nil: there is no key file
}

// ServeHook answers one call.
func ServeHook(ctx context.Context, conn io.ReadWriter, permissions func() (HookPermissions, error)) error {
	var c HookCall
	if err := json.NewDecoder(io.LimitReader(conn, maxCall)).Decode(&c); err != nil {
		return fmt.Errorf("read the call: %w", err)
	}
	may, err := permissions()
	switch {
	case err != nil:
	case c.ClusterKeys != "" && may.SaveKeys == nil:
		err = errors.New("the config names no cluster key")
	case c.ClusterKeys != "":
		err = may.SaveKeys([]byte(c.ClusterKeys))
	case c.Program == "" || !slices.Contains(may.Programs, c.Program):
		err = fmt.Errorf("the config names no program %.200q", c.Program)
	default:
		err = c.run(ctx, 0)
	}
	var a answer
	if err != nil {
		a.Error = err.Error()
	}
	return json.NewEncoder(conn).Encode(a)
}

// run runs a program without a shell, and ends it after maxTime.
func (c *HookCall) run(ctx context.Context, uid int) error {
	path, err := HookProgram(c.Program, uid)
	if err != nil || c.Check {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, maxTime)
	defer cancel()
	cmd := Command(ctx, path, c.Args...)
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C", "MXSHIELD_NODE=" + c.Node}
	cmd.Dir = "/"
	said := &capped{}
	cmd.Stdout, cmd.Stderr = said, said
	if err := cmd.Run(); err != nil {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			err = fmt.Errorf("it was ended after %s", maxTime)
		}
		if s := strings.TrimSpace(said.String()); s != "" {
			return fmt.Errorf("%w: %q", err, s)
		}
		return err
	}
	return nil
}

// HookProgram follows links to a program that only root and the user can change.
func HookProgram(path string, uid int) (string, error) {
	path, err := OnlyOf(path, uid)
	if err != nil {
		return "", err
	}
	if fi, err := os.Stat(path); err != nil {
		return "", err
	} else if !fi.Mode().IsRegular() || fi.Mode().Perm()&0o111 == 0 {
		return "", fmt.Errorf("%s is no program: chmod 755", path)
	}
	return path, nil
}

// capped keeps the first 200 bytes of what is written to it.
type capped struct{ b bytes.Buffer }

func (c *capped) Write(p []byte) (int, error) {
	c.b.Write(p[:min(len(p), 200-c.b.Len())])
	return len(p), nil
}

func (c *capped) String() string { return c.b.String() }
