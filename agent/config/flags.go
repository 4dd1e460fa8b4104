package config

import "path/filepath"

// Flags holds the settings from the agent's command line, which override those of the file. Paths are absolute. The
// zero value overrides nothing.
type Flags struct {
	Logs       []string // files or patterns
	Stdin      bool
	Interfaces []string
	DryRun     *bool
	Dir        string // directory of the state, the sockets and the pins
}

// maxDirLength leaves room for the longest name of a socket.
const maxDirLength = maxSocketPathLength - len("/complain.sock")

// Apply validates the flags like the keys that they override, and stores them in cfg.
func (f *Flags) Apply(cfg *Config) error {
	c := &checker{doc: &document{}, cfg: cfg}
	c.checkInterfaces(&rawConfig{Interfaces: f.Interfaces})

	var logs []rawLog
	for _, file := range f.Logs {
		logs = append(logs, rawLog{File: file})
	}
	if f.Stdin {
		logs = append(logs, rawLog{Stdin: true})
	}
	if logs != nil && !cfg.Frozen {
		cfg.Logs.Inputs = nil
		c.checkLogs(logs)
	}

	if f.DryRun != nil {
		cfg.DryRun = *f.DryRun
	}

	if f.Dir != "" {
		cfg.StatePath = filepath.Join(f.Dir, "state.db")
		cfg.Socket = filepath.Join(f.Dir, "control.sock")
		cfg.Pins = filepath.Join(f.Dir, "bpf/pins") // not the mount point itself, which a purge could not remove
	}
	if len(f.Dir) > maxDirLength {
		c.errorf("--dir", "use a shorter path, or a symbolic link to the directory",
			"%s is longer than %d bytes, which is too long for the Unix sockets in it", f.Dir, maxDirLength)
	}
	return c.joinErrors("command line")
}
