package feeds

import (
	"net/url"
	"strings"
)

// urlSecrets returns the parts of a URL that may be credentials. They must be redacted, because a server may echo them.
func urlSecrets(text string) (list []string) {
	u, err := url.Parse(text)
	if err != nil {
		return []string{text}
	}

	add := func(s string) {
		if len(s) >= 6 { // redacting shorter strings would also hit unrelated text
			list = append(list, s)
		}
	}

	password, _ := u.User.Password()
	add(password)
	add(u.User.Username()) // some services pass a token as the user name
	add(u.RawQuery)
	for _, values := range u.Query() {
		for _, v := range values {
			add(v)
		}
	}
	for part := range strings.SplitSeq(u.Path, "/") {
		if len(part) >= 16 { // long path segments are likely to be API keys
			add(part)
		}
	}
	return list
}
