package resolve

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/bounded"
)

// This file reads the settings of systemd-resolved. It uses files, because D-Bus needs a client library and a running
// bus, and the Varlink interface of older versions does not offer the settings.

const upstreamConfPath = "run/systemd/resolve/resolv.conf"

// linkStateDirs have a file for each link. Only a process with CAP_DAC_READ_SEARCH can read the second directory.
var linkStateDirs = []string{
	"run/systemd/netif/links",   // from systemd-networkd: DNS, DOMAINS, ROUTE_DOMAINS, DNS_OVER_TLS
	"run/systemd/resolve/netif", // from resolvectl or NetworkManager: SERVERS, DOMAINS, DNSOVERTLS
}

// systemdConfDirs may contain resolved.conf and its drop-ins. Among files of the same name, the last one applies.
var systemdConfDirs = []string{"usr/lib/systemd", "usr/local/lib/systemd", "run/systemd", "etc/systemd"}

var errStrictTLS = errors.New("it requires DNS over TLS")

// stubRouting tells which names must be looked up at the stub.
type stubRouting struct {
	err         error    // why all names must, or nil
	linkDomains []string // domains that are routed to a link; "" is the root
}

// checkBypass returns an error if name must be looked up at the stub.
func (s stubRouting) checkBypass(name string) error {
	name = NormalizeName(name)
	for _, domain := range s.linkDomains {
		if domain == "" || InDomain(name, domain) {
			return fmt.Errorf("it routes %q to the DNS servers of a link", name)
		}
	}
	return s.err
}

func readStubRouting(root string) stubRouting {
	servers, _ := readServers(filepath.Join(root, upstreamConfPath))
	if len(servers) == 0 {
		return stubRouting{err: errors.New("its upstream servers are unknown")}
	}

	var files settingsReader
	var routing stubRouting
	global := files.read(files.resolvedConfPaths(root)...)
	usesTLS := isTrue(global["DNSOverTLS"])

	for _, dir := range linkStateDirs {
		for _, path := range files.list(filepath.Join(root, dir)) {
			link := files.read(path)
			if link["DNS"] == "" && link["SERVERS"] == "" {
				continue // the settings of a link without servers have no effect
			}

			usesTLS = usesTLS || isTrue(link["DNS_OVER_TLS"]) || isTrue(link["DNSOVERTLS"])

			linkServers := strings.Fields(link["DNS"] + " " + link["SERVERS"])
			isOfOtherLink := func(s netip.AddrPort) bool {
				return !slices.Contains(linkServers, s.Addr().WithZone("").String())
			}
			if !slices.ContainsFunc(servers, isOfOtherLink) {
				continue // the upstream servers are those of this link, so the stub would ask them too
			}
			for domain := range strings.FieldsSeq(link["DOMAINS"] + " " + link["ROUTE_DOMAINS"]) {
				routing.linkDomains = append(routing.linkDomains, NormalizeName(strings.TrimPrefix(domain, "~")))
			}
		}
	}

	if usesTLS {
		routing.err = errStrictTLS
	} else if files.err != nil {
		routing.err = fmt.Errorf("its settings cannot be read (%w)", files.err)
	}
	return routing
}

// isTrue reports whether systemd takes a value for true. See systemd.syntax(7).
func isTrue(value string) bool {
	return slices.Contains([]string{"1", "yes", "y", "true", "t", "on"}, strings.ToLower(value))
}

// A settingsReader reads files of KEY=VALUE lines. It treats a missing file or directory as empty.
type settingsReader struct {
	err error // the last other error
}

func (s *settingsReader) record(err error) {
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.err = err
	}
}

// list returns the paths of the files in a directory.
func (s *settingsReader) list(dir string) (paths []string) {
	entries, err := os.ReadDir(dir)
	s.record(err)
	for _, entry := range entries {
		paths = append(paths, filepath.Join(dir, entry.Name()))
	}
	return paths
}

// read returns the last value of each key in the files. The key of a comment keeps its # or ;.
func (s *settingsReader) read(paths ...string) map[string]string {
	values := map[string]string{}
	for _, path := range paths {
		text, err := bounded.ReadFile(path, maxConfSize)
		s.record(err)
		for line := range strings.Lines(string(text)) {
			key, value, _ := strings.Cut(line, "=")
			values[strings.TrimSpace(key)] = strings.Trim(value, "\" \t\r\n")
		}
	}
	return values
}

// resolvedConfPaths returns resolved.conf and its drop-ins in the order in which they apply. See resolved.conf(5).
func (s *settingsReader) resolvedConfPaths(root string) (paths []string) {
	dropIns := map[string]string{}
	for _, dir := range systemdConfDirs {
		conf := filepath.Join(root, dir, "resolved.conf")
		if _, err := os.Stat(conf); err == nil {
			paths = []string{conf}
		}
		for _, path := range s.list(conf + ".d") {
			if filepath.Ext(path) == ".conf" {
				dropIns[filepath.Base(path)] = path
			}
		}
	}

	for _, name := range slices.Sorted(maps.Keys(dropIns)) {
		paths = append(paths, dropIns[name])
	}
	return paths
}
