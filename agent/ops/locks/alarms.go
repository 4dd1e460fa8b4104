package locks

import (
	"maps"
	"slices"

	"github.com/mxshield/mxshield/agent/ops/anomaly"
)

// This file keeps the alarms of this node that wait for the records of its peers. They are saved, because their log
// lines are not read again after a restart. They are not replicated.

// DeferAlarm stores the alarm about a login, in place of any earlier one.
func (s *Store) DeferAlarm(login string, alarm anomaly.Alarm) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.state.Alarms[login] = alarm
	s.isDirty = true
}

// DropAlarm deletes the deferred alarm about a login, if there is one.
func (s *Store) DropAlarm(login string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if _, ok := s.state.Alarms[login]; ok {
		delete(s.state.Alarms, login)
		s.isDirty = true
	}
}

// HasAlarm reports whether an alarm about a login is deferred.
func (s *Store) HasAlarm(login string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	_, ok := s.state.Alarms[login]
	return ok
}

// DeferredAlarms returns the deferred alarms, sorted by login.
func (s *Store) DeferredAlarms() (alarms []anomaly.Alarm) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, login := range slices.Sorted(maps.Keys(s.state.Alarms)) {
		alarms = append(alarms, s.state.Alarms[login])
	}
	return alarms
}
