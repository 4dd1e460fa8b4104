package maillog

import "github.com/mxshield/mxshield/agent/internal/parse/format"

// streams are the logs that a Parser reads.
type streams struct {
	only   stream  // for callers who have one log and never call Switch
	now    *stream // the one that the next line is from
	byName map[string]*stream
}

// A stream is one log, and what the next line of it may refer to.
type stream struct {
	id    uint32       // hash of its name
	mta   MTA          // whose lines to read
	last  Event        // the event of the last line, for "last message repeated"; its Kind is None if there was no event
	login report       // who reported it, if it was a failed login
	host  uint64       // whose line it was; 0: not known
	name  []byte       // its Event.Login
	own   format.Lines // patterns for a log that a program without a reader here writes itself
	doubt int          // so many bytes may have been written by a user of this host
	torn  bool         // the last line that a format read was so long that the next one may be the rest of it
}

// maxStreams bounds how many logs are remembered.
const maxStreams = 1024

// Switch says that the next lines are from the log of this name. mta is the mail server whose lines to read there, as in
// Options.
func (p *Parser) Switch(name string, mta MTA) {
	s := p.streams.byName[name]
	if s == nil {
		s = p.streams.add(name, p.seed)
		s.own = p.ownLog(name, mta)
	}
	s.mta = mta
	p.streams.now = s
}

func (s *streams) add(name string, seed uint64) *stream {
	if len(s.byName) >= maxStreams { // forget any: only its next line can miss it
		for n := range s.byName {
			delete(s.byName, n)
			break
		}
	}
	if s.byName == nil {
		s.byName = map[string]*stream{}
	}
	added := &stream{id: uint32(hash(seed, []byte(name), false))}
	s.byName[name] = added
	return added
}
