// Package config reads the agent's YAML file. Every key is optional, and an empty file is valid. Unknown keys and wrong values
// are errors with a line number and a hint. All errors of a file are reported at once.
//
// ctl/manual/mxshield.yaml has all keys with their defaults and meaning.
package config

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"sort"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/format"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// DefaultPath is where the agent looks for its file.
const DefaultPath = "/etc/mxshield/mxshield.yaml"

// maxSize bounds the file, in bytes.
const maxSize = 1 << 20

// Config is a file with its defaults filled in and checked.
type Config struct {
	Interfaces      []string
	Attach          string
	MXPorts         []uint16
	SubmissionPorts []uint16
	PortsNamed      bool // they are the file's, and no port of a mailbox server joins them
	Exempt          []netip.Prefix
	Logs            []Log
	NoLogs          bool // logs: none. This host reads no log, and drops what it is told by others
	Block           Block
	Weights         [maillog.NumKinds]float64
	Points          map[string]float64 // by name of a rule of the score; nil: as it has them
	Traps           *maillog.Traps     // nil: none
	Allow           []Allow
	Senders         []dnsallow.Sender // allows by name; the file's first, then the shipped ones
	State           string
	Socket          string
	Pins            string
	DryRun          bool
	Cluster         *Cluster // nil: this node is alone
	DNS             DNS
	OwnDomains      []string // beside those that Postfix tells
	Limits          Limits
	TellBlocked     TellBlocked
	Metrics         netip.AddrPort // of the Prometheus endpoint; not valid: none
	Notify          Notify
	Feeds           []Feed
	GeoIP           []string // databases of networks and countries
	Report          Report
	AbuseIPDB       AbuseIPDB
	Privacy         Privacy
	AccountHook     string      // a program that is told of hacked accounts
	UnlockHook      string      // ... when somebody has cleared one
	BlockedPage     string      // URL of the page for blocked senders, with a slash at the end; empty: there is none
	Formats         *format.Set // of logs that mxshield does not know by itself
	Frozen          bool        // no file says this: see Mercy.Frozen

	formatsDir string // empty: beside the config
}

// Log is one input. One of File, Journal, Docker, Syslog and Stdin is set; without any Log the agent looks for one itself.
type Log struct {
	File    string // absolute path, or a pattern of path/filepath.Match
	Journal string // a unit, or "mail" for those of all mail servers
	Docker  string // name of a container
	Syslog  string // address in Network: a path, or a loopback address and port
	Network string // unixgram or udp
	Users   []string
	Group   string
	Stdin   bool
	MTA     maillog.MTA // Auto: told apart line by line
}

// Block is when and for how long sources are blocked.
type Block struct {
	For, Max, HalfLife time.Duration
	Threshold          float64
	IPv6Prefix         int
	Private            bool // private ranges may be blocked
}

// Limits are new connections (SYNs) a second to the protected ports; 0 is no limit.
type Limits struct {
	SYNPerSource int  // from one IPv4 address or IPv6 /64
	SYNTotal     int  // from all sources together
	Flood        bool // strangers wait while the mail server is full of them
}

// Allow is one line of the allow list.
type Allow struct {
	Prefix netip.Prefix
	Line   int
}

// An Error is one fault of the file.
type Error struct {
	File string
	Line int // 0: not known
	Text string
	Hint string
	err  error // of the system, if it is one
}

// Unwrap returns the error of the system if the file could not be read at all.
func (e *Error) Unwrap() error { return e.err }

func (e *Error) Error() string {
	if e.Line > 0 {
		return fmt.Sprintf("%s, line %d: %s", e.File, e.Line, e.Text)
	}
	return fmt.Sprintf("%s: %s", e.File, e.Text)
}

// HintText tells how to correct the file.
func (e *Error) HintText() string { return e.Hint }

// file is the YAML as it stands. Durations and addresses are strings here, so that their faults get a line.
type file struct {
	Interfaces []string `yaml:"interfaces"`
	Attach     string   `yaml:"attach"`
	Ports      *struct {
		MX         []int `yaml:"mx"`
		Submission []int `yaml:"submission"`
	} `yaml:"ports"`
	Exempt []string  `yaml:"exempt"`
	Logs   []logFile `yaml:"logs"`
	Block  struct {
		For        string   `yaml:"for"`
		Max        string   `yaml:"max"`
		Threshold  *float64 `yaml:"threshold"`
		HalfLife   string   `yaml:"half_life"`
		IPv6Prefix *int     `yaml:"ipv6_prefix"`
		Private    bool     `yaml:"private"`
	} `yaml:"block"`
	Weights map[string]float64 `yaml:"weights"`
	Traps   []string           `yaml:"traps"`
	Allow   []string           `yaml:"allow"`
	Big     *bool              `yaml:"big_senders"`
	State   string             `yaml:"state"`
	Socket  string             `yaml:"socket"`
	Pins    string             `yaml:"pins"`
	DNS     *dnsFile           `yaml:"dns"`
	Domains []string           `yaml:"own_domains"`
	Cluster *clusterFile       `yaml:"cluster"`
	DryRun  bool               `yaml:"dry_run"`
	Limits  struct {
		SYNPerSource int `yaml:"syn_per_source"`
		SYNTotal     int `yaml:"syn_total"`
		Flood        any `yaml:"flood"` // a switch, or auto
	} `yaml:"limits"`
	TellBlocked bool        `yaml:"tell_blocked"`
	Contact     string      `yaml:"contact"`
	Metrics     string      `yaml:"metrics"`
	Notify      *notifyFile `yaml:"notify"`
	Feeds       []any       `yaml:"feeds"`
	Page        string      `yaml:"blocked_page"`
	GeoIP       []string    `yaml:"geoip"`

	Report      *reportFile    `yaml:"report"`
	AbuseIPDB   *abuseIPDBFile `yaml:"abuseipdb"`
	Privacy     privacyFile    `yaml:"privacy"`
	AccountHook string         `yaml:"account_hook"`
	UnlockHook  string         `yaml:"unlock_hook"`
	Formats     string         `yaml:"formats"`
}

type logFile struct {
	File    string   `yaml:"file" alone:"yes"`
	Journal string   `yaml:"journal"`
	Docker  string   `yaml:"docker"`
	Syslog  string   `yaml:"syslog"`
	Users   []string `yaml:"users"`
	Group   string   `yaml:"group"`
	Stdin   bool     `yaml:"stdin"`
	MTA     string   `yaml:"mta"`
}

// confirmedReject is what an MTA's refusal because of a list counts, once the agent's own query has confirmed it. Others count
// nothing: an MTA logs the errors of lists as listings.
const confirmedReject = 20

// Default returns the configuration of an empty file.
func Default() *Config {
	v := score.DefaultConfig()
	return &Config{
		Interfaces: []string{"auto"}, Attach: "auto",
		MXPorts: []uint16{25}, SubmissionPorts: []uint16{465, 587},
		Block:   Block{For: v.For, Max: v.Max, HalfLife: v.HalfLife, Threshold: v.Threshold, IPv6Prefix: v.IPv6Prefix},
		Weights: defaultWeights(),
		DNS:     DNS{FindLists: true},
		Limits:  Limits{Flood: true},
		Privacy: Privacy{Keep: usualKeep},
		Senders: withPreset(nil),
		Formats: shippedFormats(),
		State:   "/var/lib/mxshield/state.db", Socket: "/run/mxshield/control.sock", Pins: "/sys/fs/bpf/mxshield",
	}
}

// Read reads the file. If there is no file at DefaultPath, it returns the defaults; if the file was named, that is an error.
// All errors in the file are returned together, each as an *Error.
func Read(path string, named bool) (*Config, error) {
	f, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) && !named {
		return Default().withFormats(path)
	}
	if err != nil {
		return nil, unreadable(path, err)
	}
	defer f.Close()
	src, err := io.ReadAll(io.LimitReader(f, maxSize+1))
	if err != nil {
		return nil, unreadable(path, err)
	}
	if len(src) > maxSize {
		return nil, &Error{File: path, Text: fmt.Sprintf("larger than %d bytes", maxSize), Hint: "long allow lists belong into `mxshieldctl allow add`"}
	}
	c, err := Parse(path, src)
	if err != nil {
		return nil, err
	}
	return c.withFormats(path)
}

func unreadable(path string, err error) error {
	e := &Error{File: path, Text: err.Error(), Hint: "name the file with --config, or leave it out: every setting has a default", err: err}
	var of *fs.PathError
	if errors.As(err, &of) {
		e.Text = of.Err.Error() // the path is said
	}
	if errors.Is(err, fs.ErrPermission) {
		e.Hint = "be root (sudo): the file names the traps, so that not everybody may read it"
	}
	return e
}

// Parse checks the text of a file; name is used in errors.
func Parse(name string, src []byte) (*Config, error) {
	t, err := readYAML(name, src)
	if err != nil {
		return nil, err
	}
	c := &checker{name: name, tree: t, cfg: Default(), errs: t.misfits}
	c.check(&t.file)
	if len(c.errs) > 0 {
		sort.SliceStable(c.errs, func(i, j int) bool { return c.errs[i].Line < c.errs[j].Line })
		all := make([]error, len(c.errs))
		for i, e := range c.errs {
			all[i] = e
		}
		if c.more > 0 {
			all = append(all, &Error{File: name, Text: fmt.Sprintf("%d more faults", c.more), Hint: "mend these first: they may be of one kind"})
		}
		return nil, errors.Join(all...)
	}
	return c.cfg, nil
}
