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

// confFile is the config file, with a copy of the last valid one. People who start the agent by hand, check the file or reload
// it get an error if it is broken. But systemd may start the agent at night after a power cut, when nobody is there to correct
// a typing error. Then the agent uses the copy, and warns in status as long as it does.
type confFile struct {
	path  string
	named bool   // the path was given on the command line
	good  string // path of the copy; empty: no copy is kept

	problem string         // why the agent does not use the file on disk
	seen    fileState      // the state of the file when it was last compared
	running *config.Config // the config in use, with what was reloaded since the start
	before  *config.Config // the config in use before the last reload
	refused string         // why a reloaded config is not in use
}

// newConfFile keeps the copy in the state folder that systemd names (StateDirectory= in systemd.exec(5)), because the folder
// in the config cannot be read from a broken file.
func newConfFile(path string, named bool) *confFile {
	f := &confFile{path: path, named: named}
	if dir, _, _ := strings.Cut(os.Getenv("STATE_DIRECTORY"), ":"); filepath.IsAbs(dir) && bySystemd() {
		f.good = filepath.Join(dir, "config.good")
	}
	return f
}

// bySystemd reports whether systemd waits for a notification of this process (Type=notify).
func bySystemd() bool { return os.Getenv("NOTIFY_SOCKET") != "" }

func (f *confFile) read() (*config.Config, error) { return config.Read(f.path, f.named) }

// start returns the config to start with. If that is not the file on disk, f.problem says why.
func (f *confFile) start() (cfg *config.Config, err error) {
	defer func() {
		if err == nil {
			running := *cfg
			f.running = &running
		}
	}()
	cfg, err = f.read()
	var broken *config.Error
	if err == nil || !errors.As(err, &broken) {
		return cfg, err
	}
	mercy := config.ReadMercy(f.path)
	what := "THE CONFIG IS BROKEN: " + firstLine(err.Error())
	if good, gerr := config.Read(f.good, true); gerr == nil {
		cfg = good
		what += fmt.Sprintf("; the agent goes on with the last one that worked, of %s", f.date())
	} else if standalone, ok := config.ReadStandalone(f.path); ok {
		cfg = standalone
		what += "; the agent ignores the cluster section and protects this host alone"
	} else if f.good == "" {
		return nil, err
	} else {
		cfg = mercy.Frozen()
		what += "; there is no copy of one that worked, so the agent keeps the blocks it has and makes no new ones"
	}
	cfg.Heed(mercy)
	f.problem = what + "; mend it, see `mxshield-agent check`, and restart the agent"
	return cfg, nil
}

func firstLine(s string) string {
	s, more, _ := strings.Cut(s, "\n")
	if more != "" {
		s += " (and more)"
	}
	return s
}

func (f *confFile) date() string {
	if fi, err := os.Stat(f.good); err == nil {
		return control.LocalTime(fi.ModTime())
	}
	return "an unknown day"
}

// worked saves a copy of the file as the last valid one.
func (f *confFile) worked() error {
	if f.good == "" {
		return nil
	}
	b, err := os.ReadFile(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		b, err = nil, nil // all defaults
	}
	if err != nil {
		return err
	}
	if old, err := os.ReadFile(f.good); err == nil && bytes.Equal(old, b) {
		return nil
	}
	return replacePrivateFile(f.good, b)
}

// replacePrivateFile atomically replaces path by a file with mode 0600. Unlike renameio.WriteFile, it does not keep
// the mode of the previous file.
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

// works is called when the agent is running. It saves the copy, or warns that the agent is running with the copy.
func (f *confFile) works(alarms *health.Warnings, log *slog.Logger) {
	if f.refused != "" {
		alarms.Warn("reload", f.refused, nil)
	}
	if f.problem != "" {
		alarms.Warn("config", f.problem, nil)
	} else if err := f.worked(); err != nil {
		log.Warn("no copy of the config could be kept, for the day when it is broken", "error", err)
	}
}

// changed reports whether the file has changed since the last call.
func (f *confFile) changed() bool {
	var now fileState
	if fi, err := os.Stat(f.path); err == nil {
		now = fileState{fi.ModTime(), fi.Size()}
	}
	was := f.seen
	f.seen = now
	return was != now
}

type fileState struct {
	time time.Time
	size int64
}

// reloaded notes which keys a reload has applied.
func (f *confFile) reloaded(cfg *config.Config) {
	f.before, f.running, f.seen, f.refused = f.running, takeOver(f.running, cfg), fileState{}, ""
}

// compare warns in status if the config on disk is not the one that the agent uses, and says what to do.
func (f *confFile) compare(alarms *health.Warnings) {
	if !f.changed() {
		return
	}
	cfg, err := f.read()
	if err != nil && f.problem != "" {
		return // the warning exists already
	}
	if err != nil {
		alarms.Warn("config on disk", "the config on disk has an error; the agent goes on with the one that it read before", err)
		return
	}
	keys := f.running.Differs(cfg)
	reload, restart := 0, 0
	for _, k := range keys {
		if reloadable(k) {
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
		alarms.Clear("config on disk")
	} else {
		alarms.Warn("config on disk", text, nil)
	}
}
