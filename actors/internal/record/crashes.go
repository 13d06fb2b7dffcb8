package record

// TableCrashes has one record, whose key is only this byte; see package crashes. Earlier releases never
// read it.
const TableCrashes = 'u'
