package config

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/lib/dnsblkey"
)

// A checker validates a decoded config file, fills in cfg and collects the errors.
type checker struct {
	fileName        string
	doc             *document
	cfg             *Config
	errs            []*Error
	omittedErrCount int // number of errors beyond maxErrors
}

// maxErrors limits the number of errors reported at once. A list of hostnames where addresses are expected, for
// example, has an error on every line.
const maxErrors = 100

// These hints are shared by several keys.
const (
	absolutePathHint  = "use a path that starts with /"
	duplicateHint     = "remove the duplicate"
	hookPathHint      = "use the absolute path of a program, without arguments; the agent supplies them"
	longAllowlistHint = "add long allowlists with `mxshieldctl allow add` instead"
	socketPathHint    = "use a path of at most 107 bytes, which is the limit for Unix sockets"
)

func (c *checker) errorf(path, hint, format string, args ...any) {
	if len(c.errs) >= maxErrors {
		c.omittedErrCount++
		return
	}
	c.errs = append(c.errs, &Error{
		File: c.fileName,
		Line: c.doc.lineForPath(path),
		Text: strings.TrimPrefix(path, "$.") + ": " + dnsblkey.Mask(fmt.Sprintf(format, args...)),
		Hint: hint,
	})
}

// checkAll validates every key of the file.
func (c *checker) checkAll(f *rawConfig) {
	c.checkInterfaces(f)
	c.checkPorts(f)
	c.checkExempt(f.Exempt)
	c.checkLogs(f)
	c.checkBlock(f)
	c.checkDNS(f.DNS)
	c.checkWeights(f.Weights)
	c.checkTraps(f.Traps)
	c.checkAllow(f)
	c.checkOwnDomains(f.OwnDomains)
	c.checkPaths(f)
	c.cfg.DryRun = f.DryRun
	c.checkLimits(f)
	c.checkTellBlocked(f)
	if f.Metrics != "" {
		c.cfg.Metrics = c.parseListenAddr("$.metrics", f.Metrics, "127.0.0.1:9725")
	}
	c.checkCluster(f.Cluster)
	c.checkReport(f)
	c.checkNotify(f.Notify)
	c.checkFeeds(f.Feeds)
	c.checkBlockedPage(f.BlockedPage)
	c.checkGeoIP(f.GeoIP)
	c.checkPrivacy(f.Privacy)
	c.checkAccountHooks(f.AccountHook, f.UnlockHook)
	c.cfg.formatsDir = f.Formats
	if f.Formats != "" && !filepath.IsAbs(f.Formats) {
		c.errorf("$.formats", absolutePathHint, "%.80q is not an absolute path", f.Formats)
	}
}

// checkPaths validates the paths of the state file, the control socket and the BPF pins.
func (c *checker) checkPaths(f *rawConfig) {
	cfg := c.cfg
	for _, s := range []struct {
		key, val string
		to       *string
	}{{"state", f.State, &cfg.StatePath}, {"socket", f.Socket, &cfg.Socket}, {"pins", f.Pins, &cfg.Pins}} {
		if s.val == "" {
			continue
		}
		if !filepath.IsAbs(s.val) {
			c.errorf("$."+s.key, absolutePathHint, "%q is not an absolute path", s.val)
		}
		*s.to = filepath.Clean(s.val)
	}
	if len(cfg.Socket) > 107 {
		c.errorf("$.socket", socketPathHint, "the path is too long: %d bytes", len(cfg.Socket))
	}
}

// parseListenAddr parses a listen address. ":PORT" means all local addresses.
func (c *checker) parseListenAddr(at, s, example string) netip.AddrPort {
	l, err := netip.ParseAddrPort(s)
	if strings.HasPrefix(s, ":") && err != nil {
		l, err = netip.ParseAddrPort("0.0.0.0" + s) // package net also listens on IPv6 if the host supports it
	}
	if err != nil || l.Port() == 0 || l.Addr().Zone() != "" || l.Addr().IsMulticast() {
		c.errorf(at, "use an IP address and port such as "+example, "invalid listen address %.80q", s)
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(l.Addr().Unmap(), l.Port())
}

// maxOwnDomains limits the number of domains whose MX records are looked up.
const maxOwnDomains = 1000

func (c *checker) checkOwnDomains(list []string) {
	if len(list) > maxOwnDomains {
		c.errorf("$.own_domains", "list only one domain for each set of MX hosts", "too many domains: %d (maximum %d)", len(list), maxOwnDomains)
		return
	}
	for i, s := range list {
		at := fmt.Sprintf("$.own_domains[%d]", i)
		name := strings.ToLower(strings.TrimSuffix(s, "."))
		switch err := CheckZoneName(name); {
		case err != nil:
			c.errorf(at, "use a domain that this host accepts mail for, such as example.org", "%v", err)
		case slices.Contains(c.cfg.OwnDomains, name):
			c.errorf(at, duplicateHint, "duplicate domain %s", name)
		default:
			c.cfg.OwnDomains = append(c.cfg.OwnDomains, name)
		}
	}
}
