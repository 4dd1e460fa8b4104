package dispatch

import "testing"

// Web sites that run as the same user are distinguished by their directory.
func TestWebSiteDirSeparatesSitesOfOneUser(t *testing.T) {
	for _, tt := range []struct{ user, path, want string }{
		{"www-data", "/var/www/shop/html/contact.php:12", "/var/www/shop"},
		{"www-data", "/var/www/shop", "/var/www/shop"},
		{"www-data", "/var/www/contact.php:12", "/var/www"},
		{"apache", "/srv/shop", "/srv/shop"},
		{"nobody", "/home/shop/public_html/img", "/home/shop/public_html"},
		{"www-data", "/home/a\nb/x", `/home/a\nb/x`},

		{"shop", "/home/shop/public_html/img", ""}, // this user has a single site
		{"www-data", "contact.php", ""},
		{"www-data", "", ""},
		{"www-data", "/", ""},
	} {
		if got := webSiteDir([]byte(tt.user), []byte(tt.path)); got != tt.want {
			t.Errorf("webSiteDir(%q, %q) = %q, want %q", tt.user, tt.path, got, tt.want)
		}
	}
}
