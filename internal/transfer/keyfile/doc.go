// Package keyfile reads and writes the file format of quern export and quern import. The format is
// lines of JSON, so that people can read the files too.
//
//	{"quern_export":2,"epoch":"1797998980","time":"2026-12-23T04:09:40.271Z","state":{"store":"9f2c…"}}
//	{"kind":"counter","key":"page:42","value":7,"expires_at":"2026-12-24T00:00:00Z"}
//	{"kind":"map","key":"config:theme","text":"dark","version":"7722447001871785985"}
//	{"quern_export":"end","epoch":"1797998980","keys":2}
//
// The first line holds the format version and the highest epoch of the shards that the keys come
// from. The last line marks the file as complete. Between these two lines, each key has one line
// with the key's state and all related records. Later versions of this package can read the files
// of earlier versions. The member "state" of the first line holds the store's ID.
//
// Version 2 adds collections, tasks, periodic reminders, and keys that take several lines. The lines
// of such a key follow each other and are numbered by "part", and all but the last have "more". Only
// the key's first line has the state. A file may also start as version 1, and repeat its first line with
// version 2 later. A feed with subscribers also has the members "needed" and "trimmed"; see
// quern.v1.KeyCollection.
//
// Numbers that can exceed 2^53 are quoted, since many programs would round them. The reader
// accepts any number with or without quotes, members in any order, any white space and line breaks
// between and within objects, and text in UTF-8, or in UTF-16 with a byte order mark.
package keyfile
