package feeds

import (
	"net/url"
	"slices"
	"strings"
)

// urlSecrets returns the parts of a URL that may be credentials. They must be redacted, because a server may echo them.
func urlSecrets(text string) []string {
	u, err := url.Parse(text)
	if err != nil {
		return []string{text}
	}

	password, _ := u.User.Password()
	secrets := []string{password, u.User.Username(), u.RawQuery} // some services pass a token as the user name
	for _, values := range u.Query() {
		secrets = append(secrets, values...)
	}
	for segment := range strings.SplitSeq(u.Path, "/") {
		if len(segment) >= 16 { // long path segments are likely to be API keys
			secrets = append(secrets, segment)
		}
	}

	// Redacting very short strings would also hit unrelated text.
	return slices.DeleteFunc(secrets, func(s string) bool { return len(s) < 6 })
}
