package daemon

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/google/renameio/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/health"
)

// A configFile manages the config file and a backup of its last valid version. An invalid file is an error when an
// operator starts the agent manually, checks the file or reloads it. But systemd may start the agent unattended, for
// example after a power failure. The agent then uses the backup, and its status shows a warning while the backup is in
// use.
type configFile struct {
	path         string
	explicitPath bool   // the path was given on the command line
	backupPath   string // path of the backup; empty if none is kept

	fallbackReason string         // why the agent is not using the file on disk
	lastStat       fileState      // modification time and size of the config file when it was last checked
	runningConfig  *config.Config // config in use, including reloaded keys
	previousConfig *config.Config // config in use before the last reload
	reloadFailure  string         // why the reloaded config is not in use
}

// newConfigFile returns a configFile that keeps its backup in the state directory set by systemd (StateDirectory= in
// systemd.exec(5)). The state path in the config is not used for this, because it is unavailable when the config is
// invalid.
func newConfigFile(path string, explicit bool) *configFile {
	f := &configFile{path: path, explicitPath: explicit}
	if dir, _, _ := strings.Cut(os.Getenv("STATE_DIRECTORY"), ":"); filepath.IsAbs(dir) && startedBySystemd() {
		f.backupPath = filepath.Join(dir, "config.good")
	}
	return f
}

// startedBySystemd reports whether systemd expects a readiness notification from this process (Type=notify).
func startedBySystemd() bool { return os.Getenv("NOTIFY_SOCKET") != "" }

func (f *configFile) read() (*config.Config, error) { return config.Read(f.path, f.explicitPath) }

// loadForStart returns the config to start the agent with. If the config file is invalid, it returns a fallback config
// and records the reason in f.fallbackReason.
func (f *configFile) loadForStart() (cfg *config.Config, err error) {
	defer func() {
		if err == nil {
			running := *cfg
			f.runningConfig = &running
		}
	}()
	cfg, err = f.read()
	var broken *config.Error
	if err == nil || !errors.As(err, &broken) {
		return cfg, err
	}
	fallback := config.ReadFallback(f.path)
	what := "THE CONFIG IS BROKEN: " + firstLine(err.Error())
	if good, gerr := config.Read(f.backupPath, true); gerr == nil {
		cfg = good
		what += fmt.Sprintf("; the agent goes on with the last one that worked, of %s", f.backupDate())
	} else if standalone, ok := config.ReadStandalone(f.path); ok {
		cfg = standalone
		what += "; the agent ignores the cluster section and protects this host alone"
	} else if f.backupPath == "" {
		return nil, err
	} else {
		cfg = fallback.FrozenConfig()
		what += "; there is no copy of one that worked, so the agent keeps the blocks it has and makes no new ones"
	}
	cfg.ApplyFallback(fallback)
	f.fallbackReason = what + "; mend it, see `mxshield-agent check`, and restart the agent"
	return cfg, nil
}

func firstLine(s string) string {
	s, more, _ := strings.Cut(s, "\n")
	if more != "" {
		s += " (and more)"
	}
	return s
}

func (f *configFile) backupDate() string {
	if fi, err := os.Stat(f.backupPath); err == nil {
		return control.LocalTime(fi.ModTime())
	}
	return "an unknown day"
}

// saveBackup saves a copy of the file as the last valid config.
func (f *configFile) saveBackup() error {
	if f.backupPath == "" {
		return nil
	}
	b, err := os.ReadFile(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		b, err = nil, nil // a missing file is equivalent to an empty one
	}
	if err != nil {
		return err
	}
	if old, err := os.ReadFile(f.backupPath); err == nil && bytes.Equal(old, b) {
		return nil
	}
	return replacePrivateFile(f.backupPath, b)
}

// replacePrivateFile atomically replaces path with a file of mode 0600. Unlike renameio.WriteFile, it does not keep the
// mode of the previous file.
func replacePrivateFile(path string, data []byte) error {
	f, err := renameio.NewPendingFile(path, renameio.WithTempDir(filepath.Dir(path)), renameio.WithPermissions(0o600))
	if err != nil {
		return err
	}
	defer f.Cleanup()
	if _, err := f.Write(data); err != nil {
		return err
	}
	return f.CloseAtomicallyReplace()
}

// onStarted is called once the agent is running. It saves the backup, or warns that the agent is running on a fallback
// config.
func (f *configFile) onStarted(warnings *health.Warnings, log *slog.Logger) {
	if f.reloadFailure != "" {
		warnings.Warn("reload", f.reloadFailure, nil)
	}
	if f.fallbackReason != "" {
		warnings.Warn("config", f.fallbackReason, nil)
	} else if err := f.saveBackup(); err != nil {
		log.Warn("no copy of the config could be kept, for the day when it is broken", "error", err)
	}
}

// changedOnDisk reports whether the file has changed since the last call.
func (f *configFile) changedOnDisk() bool {
	var now fileState
	if fi, err := os.Stat(f.path); err == nil {
		now = fileState{fi.ModTime(), fi.Size()}
	}
	was := f.lastStat
	f.lastStat = now
	return was != now
}

type fileState struct {
	modTime time.Time
	size    int64
}

// recordReload copies the reloadable settings of cfg into f.runningConfig, and keeps the previous config for a
// rollback.
func (f *configFile) recordReload(cfg *config.Config) {
	f.previousConfig, f.runningConfig, f.lastStat, f.reloadFailure = f.runningConfig, mergeReloadable(f.runningConfig, cfg), fileState{}, ""
}

// warnIfOutdated sets a status warning if the config on disk differs from the running one. The warning names the
// command that applies the changes.
func (f *configFile) warnIfOutdated(warnings *health.Warnings) {
	if !f.changedOnDisk() {
		return
	}
	cfg, err := f.read()
	if err != nil && f.fallbackReason != "" {
		return // the warning about the fallback config already reports this error
	}
	if err != nil {
		warnings.Warn("config on disk", "the config on disk has an error; the agent goes on with the one that it read before", err)
		return
	}
	keys := f.runningConfig.ChangedKeys(cfg)
	reload, restart := 0, 0
	for _, k := range keys {
		if isReloadable(k) {
			reload++
		} else {
			restart++
		}
	}
	text := ""
	if restart > 0 {
		text = fmt.Sprintf("the config on disk differs from the running one: %s; `systemctl restart mxshield-agent` puts it into effect, and blocks stay in force meanwhile", strings.Join(keys, ", "))
	} else if reload > 0 {
		text = fmt.Sprintf("the config on disk differs from the running one: %s; `systemctl reload mxshield-agent` puts it into effect", strings.Join(keys, ", "))
	}
	if text == "" {
		warnings.Clear("config on disk")
	} else {
		warnings.Warn("config on disk", text, nil)
	}
}
