package containers

import (
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

// selectServers decides which containers serve mail from outside, and which of them is the mail server. Bridges and
// Parents hold interface indexes, and Forwarded the ports on which connections from outside have been seen.
func TestSelectServersFindsPublishedContainer(t *testing.T) {
	postfix := &mtaconf.Snapshot{}
	smtp := []uint16{25, 587}
	var (
		idle      = &Container{Bridges: []int{1}, Ports: smtp, Postfix: postfix}
		published = &Container{Bridges: []int{1}, Ports: smtp, Postfix: postfix, Forwarded: map[uint16]uint16{25: 25}}
		appRelay  = &Container{Bridges: []int{2}, Ports: smtp, Postfix: postfix}
		proxy     = &Container{IsProxy: true, Bridges: []int{1, 4}, Ports: smtp, Forwarded: map[uint16]uint16{25: 25}}
		highPort  = &Container{Bridges: []int{2}, Ports: []uint16{2525}, Forwarded: map[uint16]uint16{2525: 25}}
		macvlan   = &Container{Parents: []int{3}, Ports: smtp, Postfix: postfix}
		imap      = &Container{Bridges: []int{1}, Ports: []uint16{143}, Forwarded: map[uint16]uint16{143: 143}}
		submitter = &Container{Bridges: []int{1}, Ports: []uint16{587}, Forwarded: map[uint16]uint16{587: 587}}
	)

	type list = []*Container
	for _, tt := range []struct {
		name       string
		all        list
		hostServes bool       // a mail server runs on the host itself
		server     *Container // expected
		serving    list       // expected
	}{
		{"before the first connection", list{idle, imap}, false, idle, list{idle}},
		{"relay beside a server on the host", list{appRelay}, true, nil, nil},
		{"two candidates", list{idle, appRelay}, false, nil, list{idle, appRelay}},
		{"macvlan beside a relay", list{appRelay, macvlan}, false, macvlan, list{macvlan}},
		{"a connection decides", list{appRelay, published}, false, published, list{published}},
		{"DNAT bypasses a server on the host", list{published}, true, published, list{published}},
		{"Postfix behind a proxy", list{proxy, idle, appRelay}, false, idle, list{proxy, idle}},
		{"proxy before its server has started", list{proxy}, false, nil, list{proxy}},
		{"another server and a relay on its network", list{highPort, appRelay}, false, highPort, list{highPort}},
		{"separate submission server", list{published, submitter}, false, published, list{published, submitter}},
	} {
		mayAssume := func(*Container) bool { return !tt.hostServes }
		got := selectServers(tt.all, mayAssume, config.Default().Ports)

		if got.server != tt.server {
			t.Errorf("%s: selectServers chose the server %+v, want %+v", tt.name, got.server, tt.server)
		}
		if !slices.Equal(got.serving, tt.serving) {
			t.Errorf("%s: selectServers found the serving containers %v, want %v", tt.name, got.serving, tt.serving)
		}
	}
}
