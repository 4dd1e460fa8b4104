package privsep

import (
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

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file runs the hooks in the config: account_hook, own_hook and the notify command.
//
// A hook may need root privileges, for example to lock an account, but the agent runs as its own user. systemd
// therefore listens on HookSocket and starts `mxshield-agent hook` as root for each call (ServeHook). This helper runs
// only programs that root's config names and that only root can modify, so a compromised agent cannot run anything
// else. If the agent runs as root or without systemd, it starts the hooks itself.
//
// The same helper writes the cluster key file if root owns it, and inspects containers.

// HookSocket is the socket on which systemd accepts hook calls. See scripts/package/systemd/mxshield-hook.socket.
const HookSocket = "/run/mxshield-hook.sock"

const (
	hookTimeout     = 10 * time.Second // run time limit of a hook
	maxCallSize     = 1 << 20          // size limit of an encoded call in bytes
	maxResponseSize = 64 << 20         // a response can hold the Postfix settings of several containers
)

// HookCall is a request to run a hook.
type HookCall struct {
	Program   string   `json:"program"`
	Args      []string `json:"args"`
	Node      string   `json:"node"`            // passed to the hook as MXSHIELD_NODE
	CheckOnly bool     `json:"check,omitempty"` // only check that the hook could run

	// If ClusterKeys is set, it is written to the cluster key file instead of running a hook.
	ClusterKeys string `json:"cluster_keys,omitempty"`

	// If InspectContainers is set, containers are inspected instead.
	InspectContainers bool `json:"inspect_containers,omitempty"`
}

// hookResponse is the helper's reply to a HookCall. Error is empty on success.
type hookResponse struct {
	Error  string          `json:"error"`
	Output string          `json:"output,omitempty"` // end of the hook's output
	Report json.RawMessage `json:"report,omitempty"` // result of inspecting the containers
}

// Do runs the hook or, if c.CheckOnly is set, only checks that it could run.
func (c *HookCall) Do(ctx context.Context) error {
	_, err := c.Output(ctx)
	return err
}

// Output is like Do, but also returns the last 2 KiB of the hook's standard output and standard error.
func (c *HookCall) Output(ctx context.Context) (string, error) {
	if os.Geteuid() == rootUID {
		return c.run(ctx, rootUID)
	}

	response, _, err := c.roundTrip(ctx)
	if errors.Is(err, errNoHelper) {
		return c.run(ctx, os.Geteuid())
	}
	return response.Output, err
}

var errNoHelper = errors.New(HookSocket + " does not exist")

// SaveClusterKeys makes the root helper write text to the configured cluster key file.
func SaveClusterKeys(ctx context.Context, text []byte) error {
	call := HookCall{ClusterKeys: string(text)}
	if _, _, err := call.roundTrip(ctx); err != nil {
		return hint.New("start mxshield-hook.socket, or make the agent's user the owner of the key file",
			"cannot write the cluster key file as root: %w", err)
	}
	return nil
}

// roundTrip passes the call to the root helper. The caller must close the returned files, also after an error.
func (c *HookCall) roundTrip(ctx context.Context) (response hookResponse, files []*os.File, err error) {
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: HookSocket})
	if errors.Is(err, os.ErrNotExist) {
		return response, nil, errNoHelper
	}
	if err != nil {
		return response, nil, fmt.Errorf("cannot connect to the hook service: %w", err)
	}
	defer conn.Close()

	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	// Allow extra time for systemd to start the helper on a busy host.
	_ = conn.SetDeadline(time.Now().Add(hookTimeout + 5*time.Second))

	err = json.NewEncoder(conn).Encode(c)
	if err == nil {
		response, files, err = receiveResponse(conn)
	}

	if err != nil {
		err = fmt.Errorf("no response from the hook service (see `journalctl -u 'mxshield-hook@*'`): %w", err)
	} else if response.Error != "" {
		err = errors.New(response.Error)
	}
	return response, files, err
}

// HookPermissions describes which programs and key writes the agent may request from the root helper, according to the
// config.
type HookPermissions struct {
	Programs []string
	SaveKeys func(text []byte) error // nil if no key file is configured
	// InspectContainers returns a report for the agent, and files to pass to it.
	InspectContainers func() (report any, files []*os.File, err error)
}

// ServeHook runs in the root helper. It reads one HookCall from conn, executes it if the config permits it, and writes
// the response.
func ServeHook(ctx context.Context, conn io.ReadWriter, permissions func() (HookPermissions, error)) error {
	var call HookCall
	if err := json.NewDecoder(io.LimitReader(conn, maxCallSize)).Decode(&call); err != nil {
		return fmt.Errorf("cannot read the hook request: %w", err)
	}

	var response hookResponse
	allowed, err := permissions()
	switch {
	case err != nil: // reported below
	case call.InspectContainers:
		response.Report, err = serveInspection(conn, allowed)
	case call.ClusterKeys != "" && allowed.SaveKeys == nil:
		err = errors.New("cluster.key_file is not set in the config")
	case call.ClusterKeys != "":
		err = allowed.SaveKeys([]byte(call.ClusterKeys))
	case call.Program == "" || !slices.Contains(allowed.Programs, call.Program):
		err = fmt.Errorf("%.200q is not a configured hook", call.Program)
	default:
		response.Output, err = call.run(ctx, rootUID)
	}

	if err != nil {
		response.Error = err.Error()
	}
	return json.NewEncoder(conn).Encode(response)
}

// serveInspection inspects the containers, passes their files over conn, and returns the encoded report.
func serveInspection(conn io.Writer, allowed HookPermissions) ([]byte, error) {
	report, files, err := allowed.InspectContainers()
	if err != nil {
		return nil, err
	}

	encoded, encodeErr := json.Marshal(report)
	sendErr := sendFiles(conn, files) // also after an error, because it closes the files
	return encoded, errors.Join(encodeErr, sendErr)
}

// run executes the hook without a shell and kills it after hookTimeout. Only root and uid may be able to modify the
// program. run returns the end of the output, or an error that quotes its start.
func (c *HookCall) run(ctx context.Context, uid int) (output string, err error) {
	path, err := ResolveHookProgram(c.Program, uid)
	if err != nil || c.CheckOnly {
		return "", err
	}

	ctx, cancel := context.WithTimeout(ctx, hookTimeout)
	defer cancel()
	cmd := Command(ctx, path, c.Args...)
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C", "MXSHIELD_NODE=" + c.Node}
	cmd.Dir = "/"

	head := headBuffer{limit: 200}
	var tail TailBuffer
	cmd.Stdout = io.MultiWriter(&head, &tail)
	cmd.Stderr = cmd.Stdout

	if err := cmd.Run(); err != nil {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			err = fmt.Errorf("timed out after %s", hint.Duration(hookTimeout))
		}
		if s := strings.TrimSpace(head.String()); s != "" {
			return "", fmt.Errorf("%w: %q", err, s)
		}
		return "", err
	}
	return tail.String(), nil
}

// ResolveHookProgram resolves path and checks that it is an executable that only root and uid can modify.
func ResolveHookProgram(path string, uid int) (string, error) {
	path, err := ResolveTrusted(path, uid)
	if err != nil {
		return "", err
	}

	info, err := os.Stat(path)
	if err != nil {
		return "", err
	}
	if !info.Mode().IsRegular() || info.Mode().Perm()&0o111 == 0 {
		return "", fmt.Errorf("%s is not an executable file; run chmod 755 on it", path)
	}
	return path, nil
}
