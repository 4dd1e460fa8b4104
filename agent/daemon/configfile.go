package daemon

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/store"
)

// A configFile manages the config file and a backup of its last valid version. An invalid file is an error when an
// operator starts the agent manually, checks the file or reloads it. But systemd or a container runtime may start the
// agent unattended, for example after a power failure. The agent then uses the backup, and its status shows a warning
// while the backup is in use.
type configFile struct {
	path         string
	explicitPath bool   // the path was given on the command line
	backupPath   string // path of the backup; empty if none is kept
	flags        config.Flags

	fallbackReason string         // why the agent is not using the file on disk; empty if it is
	validText      []byte         // text of the file when it was last loaded; nil if it must not become the backup
	lastStat       fileState      // modification time and size of the config file when it was last checked
	runningConfig  *config.Config // config in use, including reloaded keys
	previousConfig *config.Config // config in use before the last reload
	reloadFailure  string         // why the reloaded config is not in use; empty if it is
}

// backupName is the name of the backup in the state directory.
const backupName = "config.good"

// mustExist is the argument of config.Read that makes a missing file an error.
const mustExist = true

// newConfigFile returns a configFile that keeps its backup in the state directory set by systemd (StateDirectory= in
// systemd.exec(5)) or by the container image. The state path in the config is not used for this, because it is
// unavailable when the config is invalid.
func newConfigFile(path string, explicit bool) *configFile {
	f := &configFile{path: path, explicitPath: explicit}
	if dir := stateDirectory(); filepath.IsAbs(dir) && isUnattended() {
		f.backupPath = filepath.Join(dir, backupName)
	}
	return f
}

// stateDirectory returns the first state directory of the systemd unit, or "" if there is none.
func stateDirectory() string {
	dir, _, _ := strings.Cut(os.Getenv("STATE_DIRECTORY"), ":")
	return dir
}

// isUnattended reports whether the agent runs as a systemd service (Type=notify) or in the container image.
func isUnattended() bool {
	return os.Getenv("NOTIFY_SOCKET") != "" || os.Getenv("MXSHIELD_CONTAINER") != ""
}

// read returns the config on disk, overridden by the flags, and the text of the file.
func (f *configFile) read() (cfg *config.Config, text []byte, err error) {
	cfg, text, err = config.ReadWithText(f.path, f.explicitPath)
	if err != nil {
		return nil, nil, err
	}
	return cfg, text, f.flags.Apply(cfg)
}

// loadForStart returns the config to start the agent with. If the config file is invalid, it returns a fallback config
// and records the reason in f.fallbackReason.
func (f *configFile) loadForStart() (*config.Config, error) {
	cfg, text, err := config.ReadWithText(f.path, f.explicitPath)
	if _, isInvalid := errors.AsType[*config.Error](err); isInvalid {
		cfg, f.fallbackReason, err = f.chooseSubstitute(err)
	}
	if err != nil {
		return nil, err
	}

	f.runningConfig = cfg
	f.validText = text
	return cfg, f.flags.Apply(cfg)
}

// chooseSubstitute returns a substitute for a config file that has failed with readErr, and the warning that explains
// it. It takes the first of these that is possible:
//
//  1. the backup of the last valid config
//  2. the file without its cluster section, if only that section has errors
//  3. if the agent runs unattended, a "frozen" config, with which it keeps its blocks and adds none
//
// Otherwise it returns readErr. The allowlist and dry_run of the invalid file apply to every substitute.
func (f *configFile) chooseSubstitute(readErr error) (cfg *config.Config, warning string, err error) {
	fallback := config.ReadFallback(f.path)
	var remedy string
	if backup, err := config.Read(f.backupPath, mustExist); err == nil {
		cfg = backup
		remedy = fmt.Sprintf("the agent is using the last valid config (saved %s)", f.backupDate())
	} else if standalone, ok := config.ReadStandalone(f.path); ok {
		cfg = standalone
		remedy = "the agent is ignoring the cluster section and running standalone"
	} else if f.backupPath != "" { // the path is set only for an unattended agent
		cfg = fallback.FrozenConfig()
		remedy = "there is no copy of a valid config, so the agent keeps its existing blocks and adds no new ones"
	} else {
		return nil, "", readErr
	}

	cfg.ApplyFallback(fallback)
	warning = "THE CONFIG IS INVALID: " + firstError(readErr.Error()) + "; " + remedy +
		"; fix the config, run `mxshield-agent check`, and restart the agent"
	return cfg, warning, nil
}

// firstError shortens a list of errors, which has one per line, to the first.
func firstError(s string) string {
	s, more, _ := strings.Cut(s, "\n")
	if more != "" {
		s += " (and more errors)"
	}
	return s
}

// backupDate returns when the backup was saved, for a message.
func (f *configFile) backupDate() string {
	if fi, err := os.Stat(f.backupPath); err == nil {
		return control.LocalTime(fi.ModTime())
	}
	return "at an unknown time"
}

// saveBackup saves the loaded file as the last valid config. The file on disk may have been edited since.
func (f *configFile) saveBackup(log *slog.Logger) {
	if f.backupPath == "" || f.validText == nil {
		return
	}
	if old, err := os.ReadFile(f.backupPath); err == nil && bytes.Equal(old, f.validText) {
		return
	}

	if err := replacePrivateFile(f.backupPath, f.validText); err != nil {
		log.Warn("cannot save a backup of the config", "error", err)
	}
}

// replacePrivateFile atomically replaces path with a file of mode 0600.
func replacePrivateFile(path string, data []byte) error {
	return store.WriteAtomically(path, func(w io.Writer) {
		_, _ = w.Write(data) // WriteAtomically reports write errors
	})
}

// onStarted is called once the agent is constructed, before its tasks run. It saves the backup, and warns if the agent
// is running on a fallback config.
func (f *configFile) onStarted(warnings *health.Warnings, log *slog.Logger) {
	if f.reloadFailure != "" {
		warnings.Warn("reload", f.reloadFailure, nil)
	}
	if f.fallbackReason != "" {
		warnings.Warn("config", f.fallbackReason, nil)
	}
	f.saveBackup(log)
}

// stat returns the current version of the file on disk.
func (f *configFile) stat() fileState {
	info, err := os.Stat(f.path)
	if err != nil {
		return fileState{}
	}
	return fileState{info.ModTime(), info.Size()}
}

// A fileState identifies a version of a file. It is the zero value if the file does not exist.
type fileState struct {
	modTime time.Time
	size    int64
}

// recordReload copies the reloadable settings of cfg into f.runningConfig, and keeps the previous config for a
// rollback. text is the new backup, or nil to keep the old one.
func (f *configFile) recordReload(cfg *config.Config, text []byte) {
	f.validText = text
	f.previousConfig = f.runningConfig
	f.runningConfig = f.runningConfig.Reloaded(cfg)
	f.lastStat = fileState{} // makes warnIfOutdated compare the file with the new running config
	f.reloadFailure = ""
}

// rollBackReload records that the agent could not start with the reloaded config, and reverts to the previous one.
func (f *configFile) rollBackReload(err error) {
	f.reloadFailure = "the agent could not start with the reloaded config and has reverted to the previous config: " +
		hint.Text(err)
	f.runningConfig = f.previousConfig
	f.validText = nil
}

// warnIfOutdated sets a status warning if the config on disk differs from the running one. The warning names the
// command that applies the changes.
func (f *configFile) warnIfOutdated(warnings *health.Warnings) {
	current := f.stat()
	if current == f.lastStat {
		return
	}
	f.lastStat = current

	cfg, _, err := f.read()
	if err != nil && f.fallbackReason != "" {
		return // the warning about the fallback config already reports this error
	}
	if err != nil {
		warnings.Warn("config on disk", "the config file has an error, so the agent keeps its running config", err)
		return
	}

	changed := f.runningConfig.ChangedKeys(cfg)
	if len(changed) == 0 {
		warnings.Clear("config on disk")
		return
	}

	command := "`systemctl reload mxshield-agent`"
	if _, needRestart := f.runningConfig.SplitChanges(cfg); len(needRestart) > 0 {
		command = "`systemctl restart mxshield-agent` (blocks are kept)"
	}
	const format = "the config file has changes that are not in effect: %s; run %s"
	warnings.Warn("config on disk", fmt.Sprintf(format, hint.List(changed), command), nil)
}
