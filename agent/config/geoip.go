package config

import "path/filepath"

// maxGeoIPDatabases limits the number of GeoIP databases that the agent holds in memory.
const maxGeoIPDatabases = 4

// checkGeoIP validates the paths of the GeoIP databases, which give the network operator and the country of an IP
// address. The files need not exist, because they may be downloaded later.
func (c *checker) checkGeoIP(paths []string) {
	const example = "use a list of absolute paths, such as [/var/lib/GeoIP/GeoLite2-ASN.mmdb]"
	if len(paths) > maxGeoIPDatabases {
		c.errorf("geoip", example, "too many databases: %d (maximum %d)", len(paths), maxGeoIPDatabases)
	}

	for _, p := range paths {
		if !filepath.IsAbs(p) {
			c.errorf("geoip", example, "%.80q is not an absolute path", p)
		}
	}
	c.cfg.GeoIP = paths
}
