// Package keyfile is the format of quern export: lines of JSON, which people read and other
// clusters take.
//
//	{"quern_export":1,"epoch":"1797998980","time":"2026-12-23T04:09:40.271Z","state":{"store":"9f2c…"}}
//	{"kind":"counter","key":"page:42","value":7,"expires_at":"2026-12-24T00:00:00Z"}
//	{"kind":"map","key":"config:theme","text":"dark","version":"7722447001871785985"}
//	{"quern_export":"end","epoch":"1797998980","keys":2}
//
// The first line names the version of the format, and the highest epoch of the shards that the
// keys come from; the last one says that the file is whole. Between them each key has a line,
// with all that belongs to it. Later versions of this package read what earlier ones wrote.
// The id of the store stands under "state" because earlier readers refuse unknown members, but
// ignore that one in a first line.
//
// Numbers that can pass 2^53 stand in quotes, since many programs round them. A reader takes all
// numbers with and without quotes, members in any order, any white space and line ends between
// and within the objects, and text in UTF-8, UTF-16 and UTF-32.
package keyfile
