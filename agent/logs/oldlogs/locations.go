package oldlogs

import (
	"os"
	"path/filepath"
	"slices"
	"time"
)

// A Location is a directory, and the name of the log whose files it may hold. A directory has one Location for each
// naming of those files.
type Location struct {
	Dir, Base string
	naming    naming
}

// locationOf returns the location of a path.
func locationOf(path string) Location {
	return Location{Dir: filepath.Dir(path), Base: filepath.Base(path)}
}

// Path returns the path that the log has, or would have, in the directory.
func (l Location) Path() string { return filepath.Join(l.Dir, l.Base) }

// Locations returns the location of the log's path, and that of its target if the path is a symbolic link.
func Locations(log string) []Location {
	locations := []Location{locationOf(log)}
	if target, err := filepath.EvalSymlinks(log); err == nil {
		locations = addLocation(locations, locationOf(target))
	}
	return locations
}

// RotatedLocations returns the locations at which the log may have rotated files: its own, and the olddir and
// the naming that logrotate's config gives it.
func RotatedLocations(log string) []Location {
	locations := Locations(log)
	for _, l := range configuredLocations(log) {
		locations = addLocation(locations, l)
	}
	return locations
}

// configuredLocations returns where logrotate's config puts the rotated files, or nil if it does not name the log.
func configuredLocations(log string) (locations []Location) {
	for _, l := range Locations(log) {
		for _, rule := range logrotateRules() {
			if rule.matches(l.Path()) {
				locations = append(locations, rule.rotatedLocations(l)...)
			}
		}
	}
	return locations
}

// GuessOldDir returns the olddir of a log whose logrotate config is out of sight, as it is in a container. The result
// is empty unless all rotated files with the log's name are in one subdirectory.
func GuessOldDir(log string) []Location {
	inPlace, _ := ListRotated(Locations(log)) // after an error, there are no subdirectories either
	if len(inPlace) > 0 || len(configuredLocations(log)) > 0 {
		return nil
	}
	if oldDirs := PossibleOldDirs(log, time.Time{}); len(oldDirs) == 1 {
		return oldDirs
	}
	return nil
}

// PossibleOldDirs returns those of the Subdirectories that have rotated files with the log's name, each only once.
func PossibleOldDirs(log string, changedAfter time.Time) (oldDirs []Location) {
	for _, subdir := range Subdirectories(log, changedAfter) {
		if files, _ := ListRotated([]Location{subdir}); len(files) > 0 {
			oldDirs = addLocation(oldDirs, subdir)
		}
	}
	return oldDirs
}

// Subdirectories returns the subdirectories of the log's directory. It omits those that have a current file with the
// log's name, which is another log, and those that have not changed after the given time.
func Subdirectories(log string, changedAfter time.Time) (subdirs []Location) {
	for _, l := range Locations(log) {
		entries, _ := ReadDir(l.Dir) // ListRotated reports the error
		for _, e := range entries {
			if e.Type().IsRegular() { // a symbolic link may lead to a directory
				continue
			}

			subdir := Location{Dir: filepath.Join(l.Dir, e.Name()), Base: l.Base}
			if _, err := os.Lstat(subdir.Path()); os.IsNotExist(err) && subdir.ChangedAfter(changedAfter) {
				subdirs = append(subdirs, subdir)
			}
		}
	}
	return subdirs
}

// ChangedAfter reports whether a file in the directory was created, renamed or removed after t.
func (l Location) ChangedAfter(t time.Time) bool {
	fi, err := os.Stat(l.Dir)
	return err == nil && fi.ModTime().After(t)
}

// addLocation appends l to locations, unless they have it already, perhaps by way of a symbolic link.
func addLocation(locations []Location, l Location) []Location {
	if slices.ContainsFunc(locations, l.IsSame) {
		return locations
	}
	return append(locations, l)
}

// IsSame reports whether two locations have the same base name and naming in the same directory, by whatever path.
func (l Location) IsSame(other Location) bool {
	if l.Base != other.Base || l.naming != other.naming || l.Dir == other.Dir {
		return l == other
	}
	dir, err := os.Stat(l.Dir)
	otherDir, otherErr := os.Stat(other.Dir)
	return err == nil && otherErr == nil && os.SameFile(dir, otherDir)
}
