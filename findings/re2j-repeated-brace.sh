#!/usr/bin/env bash
# RE2/J 1.8: a literal opening brace cannot be repeated unless it is escaped.
#
# A brace that starts no count is a literal, but the parser still takes it for a repetition operator when the next one
# follows. Kafka checks the regular expressions of consumer groups with this library.
#
# Seen, against the text `{`:
#   {      matches
#   \{+    matches
#   {+     invalid nested repetition operator
#
# Needs Java and Maven.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
mvn -B -q -ntp org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy \
    -Dartifact=com.google.re2j:re2j:1.8 -DoutputDirectory=. >&2
cat >Main.java <<'END'
import com.google.re2j.Pattern;
import com.google.re2j.PatternSyntaxException;

public class Main {
    public static void main(String[] patterns) {
        for (String pattern : patterns) {
            try {
                System.out.println(Pattern.matches(pattern, "{") ? "matches" : "does not match");
            } catch (PatternSyntaxException error) {
                System.out.println(error.getDescription());
            }
        }
    }
}
END
seen=$(java -cp re2j-1.8.jar Main.java '{' '\{+' '{+')
echo "$seen"
[ "$seen" = $'matches\nmatches\ninvalid nested repetition operator' ]
