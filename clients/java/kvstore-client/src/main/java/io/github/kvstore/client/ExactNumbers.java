package io.github.kvstore.client;

import java.math.BigDecimal;

/** Decides which Java types can hold a JSON number, for both Jackson versions. */
final class ExactNumbers {
  /** A double keeps any decimal with this many digits. */
  private static final int DOUBLE_DIGITS = 15;

  private ExactNumbers() {}

  /** Returns whether a number has the same value after it is read and written as a double. */
  static boolean fitsDouble(String number) {
    if (number.length() <= DOUBLE_DIGITS && number.indexOf('e') < 0 && number.indexOf('E') < 0) {
      return true;
    }
    double rounded = Double.parseDouble(number);
    return Double.isFinite(rounded)
        && BigDecimal.valueOf(rounded).compareTo(new BigDecimal(number)) == 0;
  }

  /**
   * Rewrites a whole number such as {@code 20.0} or {@code 1e2} as an integer, unless Jackson's
   * conversion, which uses a double, would change it.
   */
  static String asInteger(String number) {
    double rounded = Double.parseDouble(number);
    if (rounded != Math.rint(rounded) || Double.isInfinite(rounded)) {
      return number;
    }
    var whole = new BigDecimal(rounded);
    return whole.compareTo(new BigDecimal(number)) == 0 ? whole.toPlainString() : number;
  }

  /** Rejects the infinity that a number too large for a float or a double becomes. */
  static double finite(double value) {
    if (Double.isInfinite(value)) {
      throw new ArithmeticException("the number is too large for its type; use BigDecimal");
    }
    return value;
  }

  /** Rejects 128 to 255, which Jackson would read as negative bytes. */
  static byte signedByte(int value) {
    if (value != (byte) value) {
      throw new ArithmeticException(value + " is outside the range of a byte, -128 to 127");
    }
    return (byte) value;
  }
}
