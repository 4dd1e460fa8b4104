package config

import "path/filepath"

// maxDatabases bounds what the agent has in memory.
const maxDatabases = 4

// geoIP checks the databases of networks. They may be missing: whoever fetches them may come later.
func (c *checker) geoIP(paths []string) {
	const example = "for example [/var/lib/GeoIP/GeoLite2-ASN.mmdb]"
	if len(paths) > maxDatabases {
		c.fault("$.geoip", example, "%d databases are too many: at most %d", len(paths), maxDatabases)
	}
	for _, p := range paths {
		if !filepath.IsAbs(p) {
			c.fault("$.geoip", example, "%.80q does not begin with a slash", p)
		}
	}
	c.cfg.GeoIP = paths
}
