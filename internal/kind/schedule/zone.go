package schedule

import (
	"errors"
	"fmt"
	"sync"
	"time"
)

// A schedule stores only the name of its time zone, and any node may have to compute its next tick.
// A zone is therefore valid only if its name identifies the same rules on every node.

const (
	zoneAdvice = `use time.UTC, or a zone such as time.LoadLocation("Europe/Berlin")`
	dataAdvice = `a program that runs without the system's time zone database, as in a minimal container image, must import _ "time/tzdata"`

	// maxZones bounds the cache of zones. The database has about 600 names.
	maxZones = 1024
)

var (
	errNilZone   = errors.New("the time zone is nil; " + zoneAdvice + ", and check its error: " + dataAdvice)
	errLocalZone = errors.New("the local time zone cannot be used, because it may differ between nodes; " + zoneAdvice)
)

// zones caches the zones by name, because time.LoadLocation reads a file on every call.
var zones struct {
	sync.Mutex

	byName map[string]*time.Location
}

// portableZone returns the zone that every node loads under the name of the given zone. It fails if
// there is no such zone, or if the two zones differ.
func portableZone(zone *time.Location) (*time.Location, error) {
	switch zone {
	case nil:
		return nil, errNilZone
	case time.Local: // it may have the name of a real zone, taken from $TZ
		return nil, errLocalZone
	}
	loaded, err := loadZone(zone.String())
	if err == nil && sameOffsets(zone, loaded) {
		return loaded, nil
	}
	if start, end := time.Unix(0, 0).In(zone).ZoneBounds(); start.IsZero() && end.IsZero() {
		return nil, fmt.Errorf("the time zone %.100q is a fixed offset, which other nodes cannot load by its name; %s", zone, zoneAdvice)
	}
	if err != nil {
		return nil, err
	}
	return nil, fmt.Errorf("the time zone %.100q differs from the zone of that name in the time zone database; %s", zone, zoneAdvice)
}

// sameOffsets reports whether two zones agree in the winter and in the summer of an arbitrary year.
func sameOffsets(a, b *time.Location) bool {
	for _, month := range []time.Month{time.January, time.July} {
		if t := time.Date(2025, month, 15, 0, 0, 0, 0, time.UTC); offsetAt(t.In(a)) != offsetAt(t.In(b)) {
			return false
		}
	}
	return true
}

func loadZone(name string) (*time.Location, error) {
	switch name {
	case "":
		return nil, errors.New("the time zone has no name; " + zoneAdvice)
	case "Local", "localtime":
		return nil, errLocalZone
	}
	zones.Lock()
	defer zones.Unlock()
	if zone := zones.byName[name]; zone != nil {
		return zone, nil
	}
	zone, err := time.LoadLocation(name)
	if err != nil {
		return nil, fmt.Errorf("this node has no data for the time zone %.100q; %s", name, dataAdvice)
	}
	if zones.byName == nil || len(zones.byName) >= maxZones {
		zones.byName = make(map[string]*time.Location)
	}
	zones.byName[name] = zone
	return zone, nil
}
