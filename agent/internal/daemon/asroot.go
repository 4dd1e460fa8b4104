// This file has the two commands that the agent's units run as root, outside the agent's sandbox. `mxshield-agent own` gives the
// agent's files to its user. `mxshield-agent hook` runs a program that the config names or writes the cluster key: see package hook.
//
// Both trust only root's config, and nothing that the agent can write.
package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/gossip"
)

// goodConfig is a copy of the last config without a fault, for the day when somebody breaks it. The agent has one of its own, which it can write.
const goodConfig = "/var/lib/mxshield-hook/mxshield.yaml"

// ownFiles gives the pins and the state to the agent's user. They belong to root after an upgrade from 0.2.0, or after the agent was run by hand.
// The user is the owner of the unit's state directory. The cluster key keeps its owner, which configuration management may set.
func ownFiles(path string, named bool) error {
	state, _, _ := strings.Cut(os.Getenv("STATE_DIRECTORY"), ":")
	fi, err := os.Stat(state)
	if err != nil {
		return hint.New("the agent's unit calls this", "find the agent's user: %w", err)
	}
	uid, gid := int(fi.Sys().(*syscall.Stat_t).Uid), int(fi.Sys().(*syscall.Stat_t).Gid)
	cfg, valid, err := readConfig(path, named)
	if valid != nil {
		err = keepCopy(valid)
	}
	err = errors.Join(err,
		privsep.MkdirAll(cfg.Pins, 0o700), // the agent may not create it
		privsep.Give(cfg.Pins, uid, gid, bpf.IsPin),
		privsep.Give(state, uid, gid, nil),
		openSyslogSockets(cfg.Logs, uid),
	)
	switch dir := filepath.Dir(cfg.State); {
	case strings.HasPrefix(dir+"/", state+"/"):
		return err
	case strings.Contains(filepath.Base(dir), "mxshield"): // and not /srv
		return errors.Join(err, privsep.Give(dir, uid, gid, func(name string) bool { return isStateFile(name, filepath.Base(cfg.State)) }))
	}
	return errors.Join(err, privsep.Give(cfg.State, uid, gid, nil))
}

// orderFile matches the files of package offline.
var orderFile = regexp.MustCompile(`^(\.|new-|damaged-)?order-`)

// markerTempFile matches the temporary files of control.WriteMarker. Releases up to 0.3.0 used the second form.
var markerTempFile = regexp.MustCompile(`^(\.` + control.MarkerName + `[0-9]+$|` + control.MarkerName + `-)`)

// isStateFile reports whether the agent or mxshieldctl creates an entry of this name beside the state file.
func isStateFile(name, state string) bool {
	if name == state || name == state+".new" || name == control.MarkerName || name == store.FeedFolder {
		return true
	}
	return strings.HasPrefix(name, state+".corrupt-") || markerTempFile.MatchString(name) || orderFile.MatchString(name)
}

// openSyslogSockets lets the agent make sockets for groups of which its user is no member: see tail.GroupFolder. CAP_CHOWN would do it too, and
// would make him root, because he could change the owner of files in /sys.
func openSyslogSockets(logs []config.Log, uid int) (err error) {
	for _, l := range logs {
		if l.Group == "" || filepath.Dir(l.Syslog) != os.Getenv("RUNTIME_DIRECTORY") {
			continue
		}
		g, gerr := user.LookupGroup(l.Group)
		if gerr != nil {
			continue // the agent says so
		}
		gid, gerr := strconv.Atoi(g.Gid)
		if gerr == nil {
			gerr = privsep.MakeGroupDir(tail.GroupFolder(l.Syslog, l.Group), uid, gid)
		}
		err = errors.Join(err, gerr)
	}
	return err
}

// serveHook serves one call of the agent.
func serveHook(ctx context.Context, conn io.ReadWriter, path string) error {
	return privsep.ServeHook(ctx, conn, func() (may privsep.HookPermissions, err error) {
		cfg, _, err := readConfig(path, false)
		if err != nil {
			return may, err
		}
		may.Programs = []string{cfg.Notify.Command, cfg.DNS.OwnHook, cfg.AccountHook, cfg.UnlockHook}
		if cfg.Cluster != nil && cfg.Cluster.KeyFile != "" {
			may.SaveKeys = func(text []byte) error {
				file, err := privsep.OnlyOf(cfg.Cluster.KeyFile, 0)
				if err != nil {
					return err
				}
				return gossip.ReplaceKeyFile(file, text)
			}
		}
		return may, nil
	})
}

// readConfig reads the config, and falls back as the agent does if it is not valid. valid is the text of a valid config, and otherwise nil.
// A config that another user could have written is an error.
func readConfig(path string, named bool) (cfg *config.Config, valid []byte, err error) {
	if _, err = privsep.OnlyOf(path, 0); errors.Is(err, os.ErrNotExist) {
		path = "" // a file that appears now has not been checked
	} else if err != nil {
		return config.Default(), nil, fmt.Errorf("only root may be able to change the config: %w", err)
	}
	if path == "" && !named {
		return config.Default(), []byte{}, nil
	}
	if cfg, err = config.Read(path, true); err == nil {
		valid, err = os.ReadFile(path)
		return cfg, valid, err
	}
	if cfg, err = config.Read(goodConfig, true); err == nil {
		return cfg, nil, nil
	}
	if cfg, ok := config.ReadStandalone(path); ok {
		return cfg, nil, nil
	}
	mercy := config.ReadMercy(path)
	return mercy.Frozen(), nil, nil
}

// keepCopy saves the text of a valid config as goodConfig.
func keepCopy(text []byte) error {
	if err := os.MkdirAll(filepath.Dir(goodConfig), 0o700); err != nil {
		return err
	}
	return replacePrivateFile(goodConfig, text)
}
