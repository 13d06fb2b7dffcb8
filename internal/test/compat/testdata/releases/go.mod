// This file keeps the recordings out of the module that programs download, because a module's zip file
// omits nested modules.
module recordings
