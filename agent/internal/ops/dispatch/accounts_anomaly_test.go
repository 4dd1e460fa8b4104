package dispatch

import "testing"

// TestSiteOf: web sites that run as one user are told apart by their folder.
func TestSiteOf(t *testing.T) {
	for _, c := range []struct{ user, place, want string }{
		{"www-data", "/var/www/shop/html/contact.php:12", "/var/www/shop"}, {"www-data", "/var/www/shop", "/var/www/shop"}, {"www-data", "/var/www/contact.php:12", "/var/www"},
		{"apache", "/srv/shop", "/srv/shop"}, {"nobody", "/home/shop/public_html/img", "/home/shop/public_html"}, {"www-data", "/home/a\nb/x", `/home/a\nb/x`},
		{"shop", "/home/shop/public_html/img", ""}, // he has one site
		{"www-data", "contact.php", ""}, {"www-data", "", ""}, {"www-data", "/", ""},
	} {
		if got := siteOf([]byte(c.user), []byte(c.place)); got != c.want {
			t.Errorf("%s in %q: %q, want %q", c.user, c.place, got, c.want)
		}
	}
}
