// This file compiles only if the current declarations accept every program that the released ones accept.
import * as current from "./current/quern.js";
import * as released from "./released/quern.js";

/** Compiles if a value of the type From can be used as a To. */
type Fits<From extends To, To> = From;
/** Compiles if Later has all members of Earlier, even the optional ones. */
type Keeps<Later, Earlier extends { [Name in keyof Earlier]: Name extends keyof Later ? unknown : never }> = Earlier;

export type Checks = [
  Keeps<typeof current, typeof released>,

  // What programs pass to the module.
  Fits<Parameters<typeof released.connect>, Parameters<typeof current.connect>>,
  Fits<released.Options, current.Options>,
  Fits<released.CallOptions, current.CallOptions>,
  Fits<released.ViewOptions, current.ViewOptions>,
  Fits<released.FeedOptions, current.FeedOptions>,
  Keeps<current.Options, Required<released.Options>>,
  Keeps<current.CallOptions, Required<released.CallOptions>>,
  Keeps<current.ViewOptions, Required<released.ViewOptions>>,
  Keeps<current.FeedOptions, Required<released.FeedOptions>>,

  // What the module returns.
  Fits<current.Client, released.Client>,
  Fits<current.QuernError, released.QuernError>,
  Fits<current.Result<number, "NO">, released.Result<number, "NO">>,
  Fits<current.Stop, released.Stop>,
];
