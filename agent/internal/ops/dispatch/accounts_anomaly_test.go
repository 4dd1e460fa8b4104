package dispatch

import "testing"

// Web sites that run as the same user are distinguished by their directory.
func TestWebSiteDirSeparatesSitesOfOneUser(t *testing.T) {
	for _, c := range []struct{ user, path, want string }{
		{"www-data", "/var/www/shop/html/contact.php:12", "/var/www/shop"}, {"www-data", "/var/www/shop", "/var/www/shop"}, {"www-data", "/var/www/contact.php:12", "/var/www"},
		{"apache", "/srv/shop", "/srv/shop"}, {"nobody", "/home/shop/public_html/img", "/home/shop/public_html"}, {"www-data", "/home/a\nb/x", `/home/a\nb/x`},
		{"shop", "/home/shop/public_html/img", ""}, // this user has a single site
		{"www-data", "contact.php", ""}, {"www-data", "", ""}, {"www-data", "/", ""},
	} {
		if got := webSiteDir([]byte(c.user), []byte(c.path)); got != c.want {
			t.Errorf("%s in %q: %q, want %q", c.user, c.path, got, c.want)
		}
	}
}
