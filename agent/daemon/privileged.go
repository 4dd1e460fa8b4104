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

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/enforce/containers"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/agent/logs/syslog"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/gossip"
)

// This file implements the two commands that the systemd units run as root, outside the agent's sandbox.
// `mxshield-agent own` transfers ownership of the agent's files to the agent's user. `mxshield-agent hook` runs a
// configured hook, writes the cluster key or inspects containers; see package privsep.
//
// Both commands trust only the root-owned config, and nothing that the agent can write.

func privilegedCommands() []*cli.Command {
	return []*cli.Command{
		{
			Name:   "own",
			Hidden: true,
			Usage:  "make the agent's user the owner of the state files and pinned BPF objects",
			Action: func(c *cli.Context) error { return chownAgentFiles(c.String("config"), c.IsSet("config")) },
		},
		{
			Name:   "hook",
			Hidden: true,
			Usage:  "run a configured hook on behalf of the agent, reading the request from standard input",
			Action: func(c *cli.Context) error { return serveHook(c.Context, os.Stdin, c.String("config")) },
		},
	}
}

// rootConfigBackup is the path of a root-owned copy of the last valid config. The commands that run as root use it if
// the config file becomes invalid. The unprivileged agent keeps its own, separate backup.
const rootConfigBackup = "/var/lib/mxshield-hook/mxshield.yaml"

const rootUID = 0

// chownAgentFiles makes the agent's user the owner of the pinned BPF objects and the state files. That user is taken
// from the owner of the systemd unit's state directory. The files belong to root after the agent was run as root, for
// example manually. The cluster key file keeps its owner, which configuration management may set.
func chownAgentFiles(configPath string, explicit bool) error {
	unitStateDir := stateDirectory()
	info, err := os.Stat(unitStateDir)
	if err != nil {
		return hint.New("do not run this command manually; the systemd unit runs it",
			"cannot determine the agent's user: %w", err)
	}
	owner := info.Sys().(*syscall.Stat_t)
	uid, gid := int(owner.Uid), int(owner.Gid)

	// Carry on after an error, so that the agent can use as many of its files as possible.
	cfg, validText, configErr := readTrustedConfig(configPath, explicit)
	if validText != nil {
		configErr = saveRootConfigBackup(validText)
	}

	// The agent lacks permission to create the pin directory, and to reach pins that another mount has covered.
	pinDirErr := privsep.MkdirAll(cfg.Pins, 0o700)
	if pinDirErr == nil {
		pinDirErr = bpf.Uncover(cfg.Pins)
	}

	pinsErr := privsep.ChownTree(cfg.Pins, uid, gid, bpf.IsPin)
	stateDirErr := privsep.ChownTree(unitStateDir, uid, gid, nil)
	syslogErr := makeSyslogGroupDirs(cfg.Logs.Inputs, uid)
	stateFileErr := chownExternalState(cfg.StatePath, unitStateDir, uid, gid)
	return errors.Join(configErr, pinDirErr, pinsErr, stateDirErr, syslogErr, stateFileErr)
}

// chownExternalState changes the owner of the state file if that is outside the unit's state directory. If the file's
// directory is dedicated to the agent, it also changes the directory and the agent's other files in it.
func chownExternalState(statePath, unitStateDir string, uid, gid int) error {
	dir := filepath.Dir(statePath)
	if strings.HasPrefix(dir+"/", unitStateDir+"/") {
		return nil
	}

	if strings.Contains(filepath.Base(dir), "mxshield") { // a dedicated directory, unlike /srv
		isOurs := func(name string) bool { return isStateFile(name, filepath.Base(statePath)) }
		return privsep.ChownTree(dir, uid, gid, isOurs)
	}
	return privsep.ChownTree(statePath, uid, gid, nil)
}

// offlineCommandFile matches the names of the files in which package offline queues commands while no agent is running.
var offlineCommandFile = regexp.MustCompile(`^(\.|new-|damaged-)?order-`)

// markerTempFile matches the temporary files left by control.WriteMarker, which records that filtering is switched off.
var markerTempFile = regexp.MustCompile(`^\.` + control.MarkerName + `[0-9]+$`)

// isStateFile reports whether the agent or mxshieldctl creates a directory entry with this name next to the state file,
// whose own name is stateFile.
func isStateFile(name, stateFile string) bool {
	switch name {
	case stateFile, stateFile + ".new", control.MarkerName, store.FeedDir:
		return true
	}
	isQuarantined := strings.HasPrefix(name, stateFile+".corrupt-")
	return isQuarantined || markerTempFile.MatchString(name) || offlineCommandFile.MatchString(name)
}

// makeSyslogGroupDirs creates a directory for each syslog socket that must belong to a configured group. In that
// directory, the agent can create such a socket without being a member of the group; see syslog.GroupDir. Granting the
// agent CAP_CHOWN instead would be equivalent to granting it root, because it could then take over files in /sys.
func makeSyslogGroupDirs(logs []config.Log, uid int) error {
	var errs []error
	for _, input := range logs {
		if input.Group == "" || filepath.Dir(input.Syslog) != os.Getenv("RUNTIME_DIRECTORY") {
			continue
		}

		group, err := user.LookupGroup(input.Group)
		if err != nil {
			continue // the agent reports the unknown group
		}
		gid, err := strconv.Atoi(group.Gid)
		if err != nil {
			errs = append(errs, err)
			continue
		}

		dir := syslog.GroupDir(input.Syslog, input.Group)
		errs = append(errs, privsep.MakeGroupDir(dir, uid, gid))
	}
	return errors.Join(errs...)
}

// serveHook serves one request from the unprivileged agent to run a configured hook program, to write the cluster key
// file or to inspect containers.
func serveHook(ctx context.Context, conn io.ReadWriter, configPath string) error {
	return privsep.ServeHook(ctx, conn, func() (perms privsep.HookPermissions, err error) {
		const explicit = false // a missing file stands for the defaults
		cfg, _, err := readTrustedConfig(configPath, explicit)
		if err != nil {
			return perms, err
		}

		perms.Programs = []string{cfg.Notify.Command, cfg.Hooks.Listing, cfg.Hooks.Account, cfg.Hooks.Unlock}
		perms.InspectContainers = func() (any, []*os.File, error) { return containers.Inspect(ctx, cfg.Ports) }
		if cfg.Cluster != nil && cfg.Cluster.KeyFile != "" {
			perms.SaveKeys = func(text []byte) error {
				file, err := privsep.ResolveTrusted(cfg.Cluster.KeyFile, rootUID)
				if err != nil {
					return err
				}
				return gossip.ReplaceKeyFile(file, text)
			}
		}
		return perms, nil
	})
}

// readTrustedConfig reads the config file, and fails if a user other than root could have written it. If the file is
// invalid, it uses the same substitutes as the agent. cfg is never nil, even with an error. validText is the text of
// the file if that is valid, and otherwise nil.
func readTrustedConfig(path string, explicit bool) (cfg *config.Config, validText []byte, err error) {
	const noFile = "" // a path that cannot be opened

	_, err = privsep.ResolveTrusted(path, rootUID)
	if errors.Is(err, os.ErrNotExist) {
		path = noFile // a file that appears from now on has not passed the ownership check
	} else if err != nil {
		return config.Default(), nil, fmt.Errorf("the config must be writable only by root: %w", err)
	}
	if path == noFile && !explicit {
		return config.Default(), []byte{}, nil // a missing file is equivalent to an empty one
	}

	cfg, validText, err = config.ReadWithText(path, mustExist)
	if err != nil {
		return substituteForRoot(path), nil, nil
	}
	return cfg, validText, nil
}

// substituteForRoot returns what replaces the invalid config file at path: root's backup, the file without its cluster
// section, or else the defaults with the paths that can be salvaged from the file.
func substituteForRoot(path string) *config.Config {
	if cfg, err := config.Read(rootConfigBackup, mustExist); err == nil {
		return cfg
	}
	if cfg, ok := config.ReadStandalone(path); ok {
		return cfg
	}
	fallback := config.ReadFallback(path)
	return fallback.FrozenConfig()
}

// saveRootConfigBackup writes the text of a valid config to rootConfigBackup.
func saveRootConfigBackup(text []byte) error {
	if err := os.MkdirAll(filepath.Dir(rootConfigBackup), 0o700); err != nil {
		return err
	}
	return replacePrivateFile(rootConfigBackup, text)
}
