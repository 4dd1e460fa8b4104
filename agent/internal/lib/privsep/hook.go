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

// This file runs the hooks in the config: account_hook, own_hook and the notify command.
//
// A hook may need root privileges, for example to lock an account, but the agent runs as its own user. systemd
// therefore listens on HookSocket and starts `mxshield-agent hook` as root for each call (ServeHook). This helper runs
// only programs that root's config names and that only root can modify, so a compromised agent cannot run anything
// else. If the agent runs as root or without systemd, it starts the hooks itself.
//
// The same helper writes the cluster key file if root owns it.

// HookSocket is the socket on which systemd accepts hook calls. See scripts/package/systemd/mxshield-hook.socket.
const HookSocket = "/run/mxshield-hook.sock"

const (
	hookTimeout = 10 * time.Second // run time limit of a hook
	maxCallSize = 1 << 20          // size limit of an encoded call in bytes
)

// HookCall is a request to run a hook.
type HookCall struct {
	Program   string   `json:"program"`
	Args      []string `json:"args"`
	Node      string   `json:"node"`            // passed to the hook as MXSHIELD_NODE
	CheckOnly bool     `json:"check,omitempty"` // only check that the hook could run

	ClusterKeys string `json:"cluster_keys,omitempty"` // if set, written to the cluster key file instead of running a hook
}

// hookResponse is the helper's reply to a HookCall. Error is empty on success.
type hookResponse struct {
	Error string `json:"error"`
}

// Do runs the hook or, if c.CheckOnly is set, only checks that it could run.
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

// SaveClusterKeys makes the root helper write text to the configured cluster key file.
func SaveClusterKeys(ctx context.Context, text []byte) error {
	if err := (&HookCall{ClusterKeys: string(text)}).send(ctx); err != nil {
		return hint.New("start mxshield-hook.socket, or make the agent's user the owner of the key file", "cannot write the cluster key file as root: %w", err)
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
		return fmt.Errorf("cannot connect to the hook service: %w", err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	// Allow extra time for systemd to start the helper on a busy host.
	_ = conn.SetDeadline(time.Now().Add(hookTimeout + 5*time.Second))
	var a hookResponse
	if err = json.NewEncoder(conn).Encode(c); err == nil {
		err = json.NewDecoder(io.LimitReader(conn, maxCallSize)).Decode(&a)
	}
	switch {
	case err != nil:
		return fmt.Errorf("no response from the hook service (see `journalctl -u 'mxshield-hook@*'`): %w", err)
	case a.Error != "":
		return errors.New(a.Error)
	}
	return nil
}

// HookPermissions describes which programs and key writes the agent may request from the root helper, according to the
// config.
type HookPermissions struct {
	Programs []string
	SaveKeys func(text []byte) error // nil if no key file is configured
}

// ServeHook runs in the root helper. It reads one HookCall from conn, executes it if the config permits it, and writes
// the response.
func ServeHook(ctx context.Context, conn io.ReadWriter, permissions func() (HookPermissions, error)) error {
	var c HookCall
	if err := json.NewDecoder(io.LimitReader(conn, maxCallSize)).Decode(&c); err != nil {
		return fmt.Errorf("cannot read the hook request: %w", err)
	}
	allowed, err := permissions()
	switch {
	case err != nil:
	case c.ClusterKeys != "" && allowed.SaveKeys == nil:
		err = errors.New("cluster.key_file is not set in the config")
	case c.ClusterKeys != "":
		err = allowed.SaveKeys([]byte(c.ClusterKeys))
	case c.Program == "" || !slices.Contains(allowed.Programs, c.Program):
		err = fmt.Errorf("%.200q is not a configured hook", c.Program)
	default:
		err = c.run(ctx, 0)
	}
	var a hookResponse
	if err != nil {
		a.Error = err.Error()
	}
	return json.NewEncoder(conn).Encode(a)
}

// run executes the hook without a shell and kills it after hookTimeout.
func (c *HookCall) run(ctx context.Context, uid int) error {
	path, err := ResolveHookProgram(c.Program, uid)
	if err != nil || c.CheckOnly {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, hookTimeout)
	defer cancel()
	cmd := Command(ctx, path, c.Args...)
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C", "MXSHIELD_NODE=" + c.Node}
	cmd.Dir = "/"
	output := &cappedBuffer{}
	cmd.Stdout, cmd.Stderr = output, output
	if err := cmd.Run(); err != nil {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			err = fmt.Errorf("timed out after %s", hint.Duration(hookTimeout))
		}
		if s := strings.TrimSpace(output.String()); s != "" {
			return fmt.Errorf("%w: %q", err, s)
		}
		return err
	}
	return nil
}

// ResolveHookProgram resolves path and checks that it is an executable that only root and uid can modify.
func ResolveHookProgram(path string, uid int) (string, error) {
	path, err := ResolveTrusted(path, uid)
	if err != nil {
		return "", err
	}
	if fi, err := os.Stat(path); err != nil {
		return "", err
	} else if !fi.Mode().IsRegular() || fi.Mode().Perm()&0o111 == 0 {
		return "", fmt.Errorf("%s is not an executable file; run chmod 755 on it", path)
	}
	return path, nil
}

// cappedBuffer keeps the first 200 bytes written to it.
type cappedBuffer struct{ buf bytes.Buffer }

func (c *cappedBuffer) Write(p []byte) (int, error) {
	c.buf.Write(p[:min(len(p), 200-c.buf.Len())])
	return len(p), nil
}

func (c *cappedBuffer) String() string { return c.buf.String() }
