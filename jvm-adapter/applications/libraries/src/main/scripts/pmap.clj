;; Finds the longest Collatz sequences with pmap. Clojure generates a class for each function.

(defrecord Longest [start steps])

(def visited (atom 0))

(defn steps [start]
  (loop [n start, taken 0]
    (cond (= n 1) taken
          (even? n) (recur (quot n 2) (inc taken))
          :else (recur (inc (* 3 n)) (inc taken)))))

(defn longest [starts]
  (.println System/err (str "pid work " (.pid (java.lang.ProcessHandle/current))))
  (swap! visited + (count starts))
  (apply max-key :steps (map #(->Longest % (steps %)) starts)))

(doseq [result (pmap longest (partition 1000 (range 1 16001)))]
  (println (:start result) "takes" (:steps result) "steps"))
(println "visited" @visited)
(shutdown-agents)
