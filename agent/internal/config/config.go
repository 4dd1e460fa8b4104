// Package config reads and validates the agent's YAML config file. Every key is optional, and an empty file is valid.
// Unknown keys and invalid values are reported with a line number and a hint, and all errors in a file are reported
// together.
//
// ctl/manual/mxshield.yaml documents every key and its default.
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

// DefaultPath is the default location of the config file.
const DefaultPath = "/etc/mxshield/mxshield.yaml"

// maxFileSize is the maximum size of a config or format file, in bytes.
const maxFileSize = 1 << 20

// Config is a validated configuration with defaults filled in.
type Config struct {
	Interfaces      []string
	Attach          string // attach mode of the eBPF program
	MXPorts         []uint16
	SubmissionPorts []uint16
	// PortsExplicit is true if the config file lists the protected ports. IMAP and POP3 ports are then not added
	// automatically.
	PortsExplicit bool
	Exempt        []netip.Prefix // local addresses that are not protected
	Logs          []Log
	// NoLogs is set by "logs: none". The host then reads no logs and only enforces the blocks that it receives from
	// peers.
	NoLogs      bool
	Block       Block
	Weights     [maillog.NumKinds]float64 // points by kind of log event
	RulePoints  map[string]float64        // point overrides by scoring rule name; nil uses the defaults
	Traps       *maillog.Traps            // spamtraps; nil if there are none
	Allow       []Allow
	DNSAllows   []dnsallow.Sender // DNS-based allowlist entries: configured first, then built-in
	StatePath   string            // path of the state file
	Socket      string            // path of the control socket
	Pins        string            // directory of the pinned BPF objects
	DryRun      bool
	Cluster     *Cluster // nil for a standalone node
	DNS         DNS
	OwnDomains  []string // local mail domains in addition to those reported by Postfix
	Limits      Limits
	TellBlocked TellBlocked    // settings of the SMTP replies to blocked senders
	Metrics     netip.AddrPort // address of the Prometheus endpoint; the zero value disables it
	Notify      Notify
	Feeds       []Feed
	GeoIP       []string // paths of the ASN and country databases
	Report      Report   // sender identity for abuse reports
	AbuseIPDB   AbuseIPDB
	Privacy     Privacy
	AccountHook string      // program to run when an account is compromised
	UnlockHook  string      // program to run when an operator clears a compromised account
	BlockedPage string      // URL of the page for blocked senders, ending in a slash; may be empty
	Formats     *format.Set // definitions of log formats that have no built-in parser
	Frozen      bool        // whether the agent adds no blocks because its config is invalid

	formatsDir string // directory of log formats; if empty, "formats" next to the config file
}

// Log describes one log input. Exactly one of File, Journal, Docker, Syslog and Stdin is set. If no input is
// configured, the agent detects one.
type Log struct {
	File    string   // absolute path or filepath.Match pattern
	Journal string   // systemd unit, or "mail" for the units of all mail servers
	Docker  string   // container name
	Syslog  string   // listen address: a socket path, or a loopback address and port
	Network string   // network of the Syslog address: unixgram or udp
	Users   []string // users besides root that may send to a Unix syslog socket
	Group   string   // group that may write to a Unix syslog socket
	Stdin   bool
	MTA     maillog.MTA // maillog.Auto detects the MTA for each line
}

// Block holds the settings that determine when and for how long sources are blocked.
type Block struct {
	Duration, MaxDuration, HalfLife time.Duration
	Threshold                       float64
	IPv6Prefix                      int
	IncludePrivate                  bool // whether private address ranges may be blocked
}

// Limits holds the rate limits for new connections (SYNs per second) to the protected ports. Zero means no limit.
type Limits struct {
	SYNPerSource int  // limit for each IPv4 address or IPv6 /64
	SYNTotal     int  // limit for all sources combined
	Flood        bool // enables admission control while unknown clients saturate the mail server
}

// Allow is an allowlisted prefix and its line number in the config file.
type Allow struct {
	Prefix netip.Prefix
	Line   int
}

// An Error describes one problem in a config file.
type Error struct {
	File string
	Line int // line number, or 0 if unknown
	Text string
	Hint string
	err  error // underlying system error, if any
}

// Unwrap returns the underlying system error if the file could not be read.
func (e *Error) Unwrap() error { return e.err }

func (e *Error) Error() string {
	if e.Line > 0 {
		return fmt.Sprintf("%s, line %d: %s", e.File, e.Line, e.Text)
	}
	return fmt.Sprintf("%s: %s", e.File, e.Text)
}

// HintText returns advice on how to correct the file.
func (e *Error) HintText() string { return e.Hint }

// rawConfig mirrors the structure of the YAML file. Durations and addresses are strings here, so that parse errors can
// be reported with a line number.
type rawConfig struct {
	Interfaces []string `yaml:"interfaces"`
	Attach     string   `yaml:"attach"`
	Ports      *struct {
		MX         []int `yaml:"mx"`
		Submission []int `yaml:"submission"`
	} `yaml:"ports"`
	Exempt []string `yaml:"exempt"`
	Logs   []rawLog `yaml:"logs"`
	Block  struct {
		For        string   `yaml:"for"`
		Max        string   `yaml:"max"`
		Threshold  *float64 `yaml:"threshold"`
		HalfLife   string   `yaml:"half_life"`
		IPv6Prefix *int     `yaml:"ipv6_prefix"`
		Private    bool     `yaml:"private"`
	} `yaml:"block"`
	Weights    map[string]float64 `yaml:"weights"`
	Traps      []string           `yaml:"traps"`
	Allow      []string           `yaml:"allow"`
	BigSenders *bool              `yaml:"big_senders"`
	State      string             `yaml:"state"`
	Socket     string             `yaml:"socket"`
	Pins       string             `yaml:"pins"`
	DNS        *rawDNS            `yaml:"dns"`
	OwnDomains []string           `yaml:"own_domains"`
	Cluster    *rawCluster        `yaml:"cluster"`
	DryRun     bool               `yaml:"dry_run"`
	Limits     struct {
		SYNPerSource int `yaml:"syn_per_source"`
		SYNTotal     int `yaml:"syn_total"`
		Flood        any `yaml:"flood"` // a boolean or "auto"
	} `yaml:"limits"`
	TellBlocked bool       `yaml:"tell_blocked"`
	Contact     string     `yaml:"contact"`
	Metrics     string     `yaml:"metrics"`
	Notify      *rawNotify `yaml:"notify"`
	Feeds       []any      `yaml:"feeds"`
	BlockedPage string     `yaml:"blocked_page"`
	GeoIP       []string   `yaml:"geoip"`

	Report      *rawReport    `yaml:"report"`
	AbuseIPDB   *rawAbuseIPDB `yaml:"abuseipdb"`
	Privacy     rawPrivacy    `yaml:"privacy"`
	AccountHook string        `yaml:"account_hook"`
	UnlockHook  string        `yaml:"unlock_hook"`
	Formats     string        `yaml:"formats"`
}

type rawLog struct {
	File    string   `yaml:"file" alone:"yes"`
	Journal string   `yaml:"journal"`
	Docker  string   `yaml:"docker"`
	Syslog  string   `yaml:"syslog"`
	Users   []string `yaml:"users"`
	Group   string   `yaml:"group"`
	Stdin   bool     `yaml:"stdin"`
	MTA     string   `yaml:"mta"`
}

// confirmedRejectWeight is the weight of an MTA's DNSBL rejection once the agent's own query has confirmed the listing.
// Unconfirmed rejections score nothing, because MTAs log DNSBL error codes as listings.
const confirmedRejectWeight = 20

// Default returns the configuration of an empty file.
func Default() *Config {
	v := score.DefaultConfig()
	return &Config{
		Interfaces: []string{"auto"}, Attach: "auto",
		MXPorts: []uint16{25}, SubmissionPorts: []uint16{465, 587},
		Block:     Block{Duration: v.BlockDuration, MaxDuration: v.MaxBlockDuration, HalfLife: v.HalfLife, Threshold: v.Threshold, IPv6Prefix: v.IPv6Prefix},
		Weights:   defaultWeights(),
		DNS:       DNS{DetectLists: true},
		Limits:    Limits{Flood: true},
		Privacy:   Privacy{Retention: defaultRetention},
		DNSAllows: withBuiltinAllows(nil),
		Formats:   shippedFormats(),
		StatePath: "/var/lib/mxshield/state.db", Socket: "/run/mxshield/control.sock", Pins: "/sys/fs/bpf/mxshield",
	}
}

// Read reads and validates the config file at path. A missing file is an error if the path was given explicitly;
// otherwise Read returns the defaults. All errors in the file are returned together, each as an *Error.
func Read(path string, explicit bool) (*Config, error) {
	f, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) && !explicit {
		return Default().withFormats(path)
	}
	if err != nil {
		return nil, newReadError(path, err)
	}
	defer f.Close()
	src, err := io.ReadAll(io.LimitReader(f, maxFileSize+1))
	if err != nil {
		return nil, newReadError(path, err)
	}
	if len(src) > maxFileSize {
		return nil, &Error{File: path, Text: fmt.Sprintf("larger than %d bytes", maxFileSize), Hint: "long allow lists belong into `mxshieldctl allow add`"}
	}
	c, err := Parse(path, src)
	if err != nil {
		return nil, err
	}
	return c.withFormats(path)
}

func newReadError(path string, err error) error {
	e := &Error{File: path, Text: err.Error(), Hint: "name the file with --config, or leave it out: every setting has a default", err: err}
	var pathErr *fs.PathError
	if errors.As(err, &pathErr) {
		e.Text = pathErr.Err.Error() // omit the path, which e.File already holds
	}
	if errors.Is(err, fs.ErrPermission) {
		e.Hint = "be root (sudo): the file names the traps, so that not everybody may read it"
	}
	return e
}

// Parse validates the config text src. The file name is used only in error messages.
func Parse(name string, src []byte) (*Config, error) {
	t, err := readYAML(name, src)
	if err != nil {
		return nil, err
	}
	c := &checker{fileName: name, doc: t, cfg: Default(), errs: t.typeErrs}
	c.checkAll(&t.raw)
	if len(c.errs) > 0 {
		sort.SliceStable(c.errs, func(i, j int) bool { return c.errs[i].Line < c.errs[j].Line })
		all := make([]error, len(c.errs))
		for i, e := range c.errs {
			all[i] = e
		}
		if c.omittedErrCount > 0 {
			all = append(all, &Error{File: name, Text: fmt.Sprintf("%d more faults", c.omittedErrCount), Hint: "mend these first: they may be of one kind"})
		}
		return nil, errors.Join(all...)
	}
	return c.cfg, nil
}
