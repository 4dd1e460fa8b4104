package config

import (
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/dnsblkey"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// A checker validates a decoded config file. Its cfg starts out as the defaults. Each check method handles some keys:
// it stores their values in cfg, or records an error and carries on, so that the operator sees all errors at once. If
// there is any error, cfg is discarded.
type checker struct {
	doc             *document // the decoded file, which knows the line of each value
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
	longAllowlistHint = "add long allowlists with `mxshieldctl allow add` instead"
	socketPathHint    = "use a path of at most 107 bytes, which is the limit for Unix sockets"
)

// errorf records an error for the value at a path such as "block.for" or "allow[2]". advice tells the operator how to
// correct it. The text of the error starts with the path, as in "block.for: 5s is out of range".
func (c *checker) errorf(path, advice, format string, args ...any) {
	if len(c.errs) >= maxErrors {
		c.omittedErrCount++
		return
	}

	problem := dnsblkey.Mask(fmt.Sprintf(format, args...)) // a quoted value may contain the access key of a DNSBL
	c.errs = append(c.errs, errorAtLine(c.doc.lineForPath(path), advice, "%s: %s", path, problem))
}

// joinErrors returns the recorded errors in the order of their lines.
func (c *checker) joinErrors(fileName string) error {
	slices.SortStableFunc(c.errs, func(a, b *Error) int { return a.Line - b.Line })
	var all []error
	for _, err := range c.errs {
		err.File = fileName
		all = append(all, err)
	}

	if c.omittedErrCount > 0 {
		all = append(all, &Error{
			File: fileName,
			Text: hint.Count(c.omittedErrCount, "more error", "more errors"),
			Hint: "fix the errors above first; the rest may have the same cause",
		})
	}
	return errors.Join(all...)
}

// checkAll validates every key of the file. The order matters where a check reads what an earlier one has stored: dns
// needs block, report needs contact, and notify needs report.
func (c *checker) checkAll(raw *rawConfig) {
	c.checkInterfaces(raw)
	c.checkPorts(raw.Ports)
	c.checkExempt(raw.Exempt)
	c.checkLogs(raw.Logs)

	c.checkBlock(raw.Block)
	c.checkWeights(raw.Weights)
	c.checkDNS(raw.DNS)
	c.checkTraps(raw.Traps)
	c.checkAllow(raw)
	c.checkOwnDomains(raw.OwnDomains)
	c.cfg.DryRun = raw.DryRun

	c.setPath(&c.cfg.StatePath, "state", raw.State)
	c.setPath(&c.cfg.Socket, "socket", raw.Socket)
	c.setPath(&c.cfg.Pins, "pins", raw.Pins)
	if len(c.cfg.Socket) > maxSocketPathLength {
		c.errorf("socket", socketPathHint, "the path is too long: %d bytes", len(c.cfg.Socket))
	}

	c.checkLimits(raw.Limits)
	c.checkTellBlocked(raw)
	if raw.Metrics != "" {
		c.cfg.Metrics = c.parseListenAddr("metrics", raw.Metrics, "127.0.0.1:9725")
	}

	c.checkCluster(raw.Cluster)

	c.checkReport(raw.Report)
	c.checkAbuseIPDB(raw.AbuseIPDB)
	c.checkNotify(raw.Notify)
	c.checkFeeds(raw.Feeds)
	c.checkBlockedPage(raw.BlockedPage)
	c.checkGeoIP(raw.GeoIP)
	c.checkPrivacy(raw.Privacy)
	c.cfg.Hooks.Account = c.checkHook("account_hook", raw.AccountHook)
	c.cfg.Hooks.Unlock = c.checkHook("unlock_hook", raw.UnlockHook)

	c.cfg.formatsDir = raw.Formats
	if raw.Formats != "" && !filepath.IsAbs(raw.Formats) {
		c.errorf("formats", absolutePathHint, "%.80q is not an absolute path", raw.Formats)
	}
}

// maxSocketPathLength is the size of sun_path in unix(7), without the terminating NUL byte.
const maxSocketPathLength = 107

// setPath stores path, the value of the key at, in dst. It records an error if the path is relative. An empty path
// leaves dst unchanged.
func (c *checker) setPath(dst *string, at, path string) {
	if path == "" {
		return
	}
	if !filepath.IsAbs(path) {
		c.errorf(at, absolutePathHint, "%q is not an absolute path", path)
	}
	*dst = filepath.Clean(path)
}

// parseListenAddr parses a listen address, in which ":PORT" means all local addresses. If s is invalid, it records an
// error whose advice shows example, and returns the zero AddrPort.
func (c *checker) parseListenAddr(at, s, example string) netip.AddrPort {
	withHost := s
	if strings.HasPrefix(s, ":") {
		withHost = "0.0.0.0" + s // package net also listens on IPv6 if the host supports it
	}

	listen, err := netip.ParseAddrPort(withHost)
	if err != nil || listen.Port() == 0 || listen.Addr().Zone() != "" || listen.Addr().IsMulticast() {
		c.errorf(at, "use an IP address and port such as "+example, "invalid listen address %.80q", s)
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(listen.Addr().Unmap(), listen.Port())
}

// maxOwnDomains limits the number of domains whose MX records are looked up.
const maxOwnDomains = 1000

// checkOwnDomains validates own_domains, the local mail domains. Their MX hosts are never blocked.
func (c *checker) checkOwnDomains(list []string) {
	if len(list) > maxOwnDomains {
		c.errorf("own_domains", "list only one domain for each set of MX hosts",
			"too many domains: %d (maximum %d)", len(list), maxOwnDomains)
		return
	}

	for i, s := range list {
		at := fmt.Sprintf("own_domains[%d]", i)
		name := resolve.NormalizeName(s)
		err := CheckZoneName(name)
		switch {
		case err != nil:
			c.errorf(at, "use a domain that this host accepts mail for, such as example.org", "%v", err)
		case slices.Contains(c.cfg.OwnDomains, name):
			c.errorf(at, duplicateHint, "duplicate domain %s", name)
		default:
			c.cfg.OwnDomains = append(c.cfg.OwnDomains, name)
		}
	}
}

// countTrue returns the number of conditions that are true.
func countTrue(conditions ...bool) (n int) {
	for _, condition := range conditions {
		if condition {
			n++
		}
	}
	return n
}

// isVisibleASCII reports whether r is a printable ASCII character other than a space.
func isVisibleASCII(r rune) bool { return r > ' ' && r <= '~' }

// hasUnsafeChar reports whether s contains one of the forbidden characters, or one that is not visible ASCII.
func hasUnsafeChar(s, forbidden string) bool {
	return strings.ContainsFunc(s, func(r rune) bool {
		return !isVisibleASCII(r) || strings.ContainsRune(forbidden, r)
	})
}

func hasWebScheme(u *url.URL) bool { return u.Scheme == "https" || u.Scheme == "http" }

// isWebURL reports whether s is an HTTP or HTTPS URL with a hostname.
func isWebURL(s string) bool {
	u, err := url.Parse(s)
	return err == nil && hasWebScheme(u) && u.Hostname() != ""
}
