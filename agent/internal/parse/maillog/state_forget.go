package maillog

import "strings"

// Forget forgets the names of some writers. Nothing more is told of their messages that are on their way.
func (p *Parser) Forget(names ...string) {
	for i := range p.out.writers.list {
		w := &p.out.writers.list[i]
		user, place, _ := strings.Cut(string(w.text), "\x00")
		for _, name := range names {
			if strings.EqualFold(user, name) || strings.HasPrefix(place, name+"/") || place != "" && place == name {
				clear(w.text)
				w.text = nil
			}
		}
	}
}
