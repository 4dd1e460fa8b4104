package config

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/enforce/dnszone"
)

// A checker fills cfg from the text of a file, and collects its faults.
type checker struct {
	name string
	tree *tree
	cfg  *Config
	errs []*Error
	more int // faults that are not told one by one
}

// maxFaults bounds what is told at once: a list of names where addresses belong has a fault in each line.
const maxFaults = 100

func (c *checker) fault(path, hint, format string, args ...any) {
	if len(c.errs) >= maxFaults {
		c.more++
		return
	}
	c.errs = append(c.errs, &Error{File: c.name, Line: c.tree.line(path), Text: strings.TrimPrefix(path, "$.") + ": " + fmt.Sprintf(format, args...), Hint: hint})
}

// check goes through all keys.
func (c *checker) check(f *file) {
	c.interfaces(f)
	c.ports(f)
	c.exempt(f.Exempt)
	c.logs(f)
	c.block(f)
	c.dns(f.DNS)
	c.weights(f.Weights)
	c.traps(f.Traps)
	c.allow(f)
	c.ownDomains(f.Domains)
	c.paths(f)
	c.cfg.DryRun = f.DryRun
	c.limits(f)
	c.tellBlocked(f)
	if f.Metrics != "" {
		c.cfg.Metrics = c.listen("$.metrics", f.Metrics, "127.0.0.1:9725")
	}
	c.cluster(f.Cluster)
	c.report(f)
	c.notify(f.Notify)
	c.feeds(f.Feeds)
	c.blockedPage(f.Page)
	c.geoIP(f.GeoIP)
	c.privacy(f.Privacy)
	c.accountHooks(f.AccountHook, f.UnlockHook)
	if c.cfg.formatsDir = f.Formats; f.Formats != "" && !filepath.IsAbs(f.Formats) {
		c.fault("$.formats", "give the whole path of the folder", "%.80q is not absolute", f.Formats)
	}
}

// paths checks where the agent keeps what it has.
func (c *checker) paths(f *file) {
	cfg := c.cfg
	for _, s := range []struct {
		key, val string
		to       *string
	}{{"state", f.State, &cfg.State}, {"socket", f.Socket, &cfg.Socket}, {"pins", f.Pins, &cfg.Pins}} {
		if s.val == "" {
			continue
		}
		if !filepath.IsAbs(s.val) {
			c.fault("$."+s.key, "give the whole path", "%q is not absolute", s.val)
		}
		*s.to = filepath.Clean(s.val)
	}
	if len(cfg.Socket) > 107 {
		c.fault("$.socket", "unix(7) allows 107 bytes", "the path has %d bytes", len(cfg.Socket))
	}
}

// listen parses a listen address. ":PORT" stands for all addresses.
func (c *checker) listen(at, s, example string) netip.AddrPort {
	l, err := netip.ParseAddrPort(s)
	if strings.HasPrefix(s, ":") && err != nil {
		l, err = netip.ParseAddrPort("0.0.0.0" + s) // package net listens on IPv6 too, if the host has it
	}
	if err != nil || l.Port() == 0 || l.Addr().Zone() != "" || l.Addr().IsMulticast() {
		c.fault(at, "an address and a port such as "+example, "%.80q is no place to listen on", s)
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(l.Addr().Unmap(), l.Port())
}

// maxOwnDomains bounds the domains whose MXs are asked for.
const maxOwnDomains = 1000

func (c *checker) ownDomains(list []string) {
	if len(list) > maxOwnDomains {
		c.fault("$.own_domains", "one for each set of MXs does", "%d are too many: at most %d", len(list), maxOwnDomains)
		return
	}
	for i, s := range list {
		at := fmt.Sprintf("$.own_domains[%d]", i)
		name := strings.ToLower(strings.TrimSuffix(s, "."))
		switch err := dnszone.CheckName(name); {
		case err != nil:
			c.fault(at, "a domain that this host takes mail for, such as example.org", "%v", err)
		case slices.Contains(c.cfg.OwnDomains, name):
			c.fault(at, "take one out", "%s stands there twice", name)
		default:
			c.cfg.OwnDomains = append(c.cfg.OwnDomains, name)
		}
	}
}
