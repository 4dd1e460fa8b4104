package feeds

import (
	"net/url"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/config"
)

// Feed is a list that the config names.
type Feed = config.Feed

// secrets returns what must not be seen of a URL: it may come back in what a server answers.
func secrets(text string) (list []string) {
	u, err := url.Parse(text)
	if err != nil {
		return []string{text}
	}
	add := func(s string) {
		if len(s) >= 6 { // shorter ones are in any text
			list = append(list, s)
		}
	}
	password, _ := u.User.Password()
	add(password)
	add(u.User.Username()) // some services take a token there
	add(u.RawQuery)
	for _, values := range u.Query() {
		for _, v := range values {
			add(v)
		}
	}
	for part := range strings.SplitSeq(u.Path, "/") {
		if len(part) >= 16 { // a word is shorter than a key
			add(part)
		}
	}
	return list
}
